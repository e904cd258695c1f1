import os

from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path


def show_user(request):
    with connection.cursor() as cursor:
        cursor.execute(os.environ["QUERY"])
        return HttpResponse(f"ok {cursor.fetchone()[0]}")


urlpatterns = [path("", show_user)]
os.environ["DJANGO_SETTINGS_MODULE"] = "orders.settings"
application = get_wsgi_application()
