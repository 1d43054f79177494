"""Pushes and pulls without a retry until the file `stop` exists, then reads every tag again.

load.py DIRECTORY NAME SERVICE [AGENT]

Clients keep their connections to SERVICE open. With AGENT they use that, and SERVICE only while it refuses connections,
as containerd does. They log in once DIRECTORY has the file `login`. The last line of output is JSON.
"""

import base64
import hashlib
import http.client
import json
import os
import pathlib
import sys
import threading
import time

DIRECTORY, NAME, SERVICE = pathlib.Path(sys.argv[1]), sys.argv[2], sys.argv[3]
AGENT = sys.argv[4] if len(sys.argv) > 4 else None
REPOSITORY = f"you/load-{NAME}"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
CLIENTS, PAUSE, SECONDS_MAX = 2, 0.4, 3600
# Of each connection; a new one may reach another server.
REQUESTS_MAX = 40

tags, failures, requests = {}, [], []


def digest(content):
    return "sha256:" + hashlib.sha256(content).hexdigest()


class Connection:
    def __init__(self):
        self.open, self.used = None, 0

    def connect(self):
        if AGENT:
            try:
                connection = http.client.HTTPConnection(AGENT, timeout=60)
                connection.connect()
                return connection
            except ConnectionRefusedError:
                pass
        return http.client.HTTPConnection(SERVICE, timeout=60)

    def send(self, method, target, status, headers, body=None):
        if AGENT or self.used % REQUESTS_MAX == 0:
            self.open = self.connect()
        self.used += 1
        requests.append(method)
        try:
            self.open.request(method, target, body, headers)
            response = self.open.getresponse()
            response.content = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.used = 0
            raise AssertionError(f"{method} {target}: {error!r}") from error
        assert response.status == status, f"{method} {target}: {response.status} {response.content[:300]}"
        return response


class Client:
    def __init__(self):
        self.writer, self.reader, self.headers, self.renew_at = Connection(), Connection(), {}, 0

    def log_in(self):
        if (DIRECTORY / "login").exists() and time.time() > self.renew_at:
            basic = {"Authorization": "Basic " + base64.b64encode((DIRECTORY / "login").read_bytes()).decode()}
            issued = self.writer.send("GET", f"/v2/token?scope=repository:{REPOSITORY}:pull,push", 200, basic)
            self.headers = {"Authorization": "Bearer " + json.loads(issued.content)["token"]}
            self.renew_at = time.time() + 90

    def push_blob(self, content):
        begun = self.writer.send("POST", f"/v2/{REPOSITORY}/blobs/uploads/", 202, self.headers)
        sent = self.writer.send("PATCH", begun.headers["Location"], 202, self.headers, content)
        self.writer.send("PUT", f"{sent.headers['Location']}&digest={digest(content)}", 201, self.headers)
        return {"mediaType": "application/octet-stream", "digest": digest(content), "size": len(content)}

    def push(self, names):
        blob = self.push_blob(os.urandom(100_000))
        manifest = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST, "config": blob, "layers": []}).encode()
        for tag in names:
            headers = {**self.headers, "Content-Type": MANIFEST}
            self.writer.send("PUT", f"/v2/{REPOSITORY}/manifests/{tag}", 201, headers, manifest)
            tags[tag] = manifest

    def pull(self, tag):
        manifest = self.reader.send("GET", f"/v2/{REPOSITORY}/manifests/{tag}", 200, self.headers).content
        assert manifest == tags[tag], f"{tag} is not what was pushed last"
        wanted = json.loads(manifest)["config"]["digest"]
        assert digest(self.reader.send("GET", f"/v2/{REPOSITORY}/blobs/{wanted}", 200, self.headers).content) == wanted

    def attempt(self, *steps):
        try:
            self.log_in()
            for step in steps:
                step()
        except AssertionError as error:
            failures.append(f"{time.strftime('%T')} {error}")
            print(failures[-1], flush=True)

    def run(self, number):
        for count in range(int(SECONDS_MAX / PAUSE)):
            if (DIRECTORY / "stop").exists():
                return
            new, moving = f"{number}-{count}", f"{number}-latest"
            self.attempt(lambda: self.push([new, moving]), lambda: self.pull(moving), lambda: self.pull(new))
            time.sleep(PAUSE)


threads = [threading.Thread(target=Client().run, args=[number]) for number in range(CLIENTS)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
last = Client()
for pushed in tags:
    last.attempt(lambda: last.pull(pushed))
print(json.dumps({"requests": len(requests), "tags": len(tags), "failures": failures}))
