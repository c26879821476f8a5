import os
from urllib.parse import urlsplit

URL = urlsplit(os.environ["TORPOR_URL"])
HOST = URL.netloc
TLS = "true" if URL.scheme == "https" else "false"
APP = os.environ.get("TORPOR_APP", "myapp")  # the application of `torpor up`

DATABASES = {
    "default": {
        "ENGINE": "torpor.django",
        "NAME": f"torpor://{HOST}/{APP}/main?tls={TLS}",
        "PASSWORD": os.environ["TORPOR_KEY"],
        "OPTIONS": {"transaction_mode": "IMMEDIATE"},
    }
}
INSTALLED_APPS = ["torpor.django", "django.contrib.contenttypes", "notes"]
MIDDLEWARE = ["torpor.django.middleware.TenantMiddleware"]
TORPOR_TENANTS = "t-*"
TORPOR_TENANT_OF_REQUEST = "notes.views.tenant_of"

SECRET_KEY = "only for this example"
ALLOWED_HOSTS = [".localhost", "testserver"]
ROOT_URLCONF = "notes.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
