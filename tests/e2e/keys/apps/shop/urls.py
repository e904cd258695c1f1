"""The test appends the guide's check URL to this file."""

from django.contrib.auth import login
from django.contrib.auth.models import User
from django.http import HttpResponse
from django.urls import path


def issue(request):
    login(request, User.objects.get_or_create(username="ada")[0])
    return HttpResponse()


def verify(request):
    return HttpResponse(status=200 if request.user.is_authenticated else 401)


urlpatterns = [path("issue", issue), path("verify", verify)]
