import os
from urllib.parse import urlsplit

URL = os.environ["TORPOR_URL"]
KEY = os.environ["TORPOR_KEY"]
APP = os.environ.get("TORPOR_APP", "myapp")  # the application of `torpor up`
ADDRESS = f":{KEY}@{urlsplit(URL).netloc}/{APP}"
TLS = "true" if urlsplit(URL).scheme == "https" else "false"
