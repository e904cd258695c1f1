# The test appends the guide's settings.
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "orders.wsgi"
SECRET_KEY = "unused"
