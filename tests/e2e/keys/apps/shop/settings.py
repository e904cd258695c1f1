"""The test appends the guide's settings to this file."""

ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "../shop.db", "OPTIONS": {"timeout": 60}}}
LOGGING = {"version": 1, "handlers": {"stderr": {"class": "logging.StreamHandler"}}, "loggers": {"django": {"handlers": ["stderr"]}}}
