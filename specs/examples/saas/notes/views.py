"""The example has no login. A real service checks who may sign up, read, or close an account."""

from django.db import IntegrityError, transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from notes.models import Note
from torpor import Conflict
from torpor.django import create_tenant, current_tenant, drop_tenant


def tenant_of(request):
    """acme.localhost is the tenant t-acme. The bare host has no tenant."""
    label, dot, _ = request.get_host().partition(".")
    return f"t-{label}" if dot else None


@transaction.non_atomic_requests
@require_POST
def sign_up(_request, name):
    try:
        create_tenant(f"t-{name}", setup=lambda: Note.objects.create(text="Welcome"))
    except ValueError:
        return HttpResponse("That name is not valid.\n", status=400)
    except Conflict:
        return HttpResponse("That name is taken.\n", status=409)
    return HttpResponse(status=201)


def notes(request):
    """Add all posted notes or none, and list the tenant's notes."""
    try:
        with transaction.atomic():
            for text in request.POST.getlist("text"):
                Note.objects.create(text=text)
    except IntegrityError:
        return HttpResponse("One of these notes exists.\n", status=409)
    return JsonResponse(list(Note.objects.order_by("id").values()), safe=False)


@transaction.non_atomic_requests
@require_POST
def close_account(_request):
    drop_tenant(current_tenant() or "")
    return HttpResponse(status=204)


urlpatterns = [
    path("sign-up/<name>", sign_up),
    path("notes", notes),
    path("close-account", close_account),
]
