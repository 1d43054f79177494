"""A company proxy with an S3 service and a token service behind it, both at https://bucket.test.

The argument is the port. Files in the working directory: `tls.crt` and `tls.key`; `session`, the only valid session
token; `outage`, a status for all requests while it exists; and `ranges`, the log of the lengths of reads of blobs.
While `no-chains` exists, chain lists are missing. The service has no bulk delete.
"""

import re
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
TLS.load_cert_chain("tls.crt", "tls.key")
OBJECTS = {}
ROLE = """<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>role</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>{}</SessionToken>
<Expiration>2099-01-01T00:00:00Z</Expiration>
</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"""


def error(status, code):
    return status, f"<Error><Code>{code}</Code></Error>".encode()


class Service(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self, headers):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, _, query = self.path.partition("?")
        query, session = dict(parse_qsl(query)), Path("session").read_text()
        try:
            return int(Path("outage").read_text()), b"<html>no route</html>"
        except FileNotFoundError:
            pass
        if (query.get("WebIdentityToken"), query.get("RoleArn")) == ("identity", "registry"):
            return 200, ROLE.format(session).encode()
        if self.headers.get("x-amz-security-token") != session:
            return error(403, "ExpiredToken")
        if "list-type" in query:
            return 200, b"<ListBucketResult></ListBucketResult>"
        if self.command == "POST":
            return error(400, "NotImplemented")
        if self.command == "PUT":
            OBJECTS[path] = body
            return 200, b""
        if self.command == "DELETE":
            OBJECTS.pop(path, None)
            return 204, b""
        if path not in OBJECTS or ("/chains/" in path and Path("no-chains").exists()):
            return error(404, "NoSuchKey")
        status, data = 200, OBJECTS[path]
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
            headers["Content-Range"] = f"bytes {wanted[1]}-{wanted[2]}/{len(data)}"
            status, data = 206, data[int(wanted[1]):int(wanted[2]) + 1]
        if "/blobs/" in path:
            with open("ranges", "a") as log:
                log.write(f"{len(data)}\n")
        return status, data

    def respond(self):
        headers = {"ETag": '"e"', "Last-Modified": "Mon, 01 Jan 2024 00:00:00 GMT"}
        status, body = self.answer(headers)
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(body)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = respond


class Proxy(BaseHTTPRequestHandler):
    def do_CONNECT(self):
        self.send_response(200)
        self.end_headers()
        Service(TLS.wrap_socket(self.connection, server_side=True), self.client_address, self.server)


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Proxy).serve_forever()
