"""Uses object storage with boto3: `python program.py ENDPOINT`. The first wrong answer ends it."""

import io
import sys
import urllib.request

import urllib3
from boto3 import client
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import ClientError

endpoint = sys.argv[1]
s3 = client("s3", endpoint_url=endpoint, config=Config(s3={"addressing_style": "path"}))


def refused(code, call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error.response
    else:
        raise AssertionError(f"{call} was not refused with {code}")


def body(key, **more):
    return s3.get_object(Bucket="things", Key=key, **more)["Body"].read()


s3.create_bucket(Bucket="things")

# Checksums that follow the data, headers, metadata and tags.
s3.put_object(Bucket="things", Key="ü b+c", Body=b"one", ContentType="text/plain", Metadata={"colour": "red"},
              Tagging="a=1&b=2", ChecksumAlgorithm="SHA256")
head = s3.head_object(Bucket="things", Key="ü b+c", ChecksumMode="ENABLED")
assert (head["ContentType"], head["Metadata"], head["ContentLength"]) == ("text/plain", {"colour": "red"}, 3), head
assert head["ChecksumSHA256"], head
assert len(s3.get_object_tagging(Bucket="things", Key="ü b+c")["TagSet"]) == 2
refused("BadDigest", s3.put_object, Bucket="things", Key="bad", Body=b"one", ChecksumCRC32="AAAAAA==")
refused("NoSuchKey", s3.get_object, Bucket="things", Key="bad")

# Of two writers, one wins.
refused("PreconditionFailed", s3.put_object, Bucket="things", Key="ü b+c", Body=b"two", IfNoneMatch="*")
s3.put_object(Bucket="things", Key="ü b+c", Body=b"two", IfMatch=head["ETag"])
refused("PreconditionFailed", s3.put_object, Bucket="things", Key="ü b+c", Body=b"three", IfMatch=head["ETag"])
assert body("ü b+c") == b"two"
assert body("ü b+c", Range="bytes=1-") == b"wo"

# An upload in parts, as the library does it for large files.
large = bytes(range(256)) * (13 << 12)
s3.upload_fileobj(io.BytesIO(large), "things", "large", Config=TransferConfig(multipart_threshold=5 << 20,
                                                                             multipart_chunksize=5 << 20))
assert body("large") == large
assert s3.head_object(Bucket="things", Key="large")["ETag"].endswith('-3"')

# Versions: an object that was deleted comes back.
s3.put_bucket_versioning(Bucket="things", VersioningConfiguration={"Status": "Enabled"})
first = s3.put_object(Bucket="things", Key="note", Body=b"first")["VersionId"]
s3.put_object(Bucket="things", Key="note", Body=b"second")
marker = s3.delete_object(Bucket="things", Key="note")
refused("NoSuchKey", s3.get_object, Bucket="things", Key="note")
assert body("note", VersionId=first) == b"first"
s3.delete_object(Bucket="things", Key="note", VersionId=marker["VersionId"])
assert body("note") == b"second"

# Many versions of one object are deleted at once.
listed = s3.list_object_versions(Bucket="things", Prefix="note")["Versions"]
s3.delete_objects(Bucket="things", Delete={"Objects": [{"Key": "note", "VersionId": one["VersionId"]} for one in listed]})
assert "Versions" not in s3.list_object_versions(Bucket="things", Prefix="note")

# Lifecycle rules come back as they were sent, and objects say when they end.
rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "old/"}, "Expiration": {"Days": 3}}
s3.put_bucket_lifecycle_configuration(Bucket="things", LifecycleConfiguration={"Rules": [rule]})
assert s3.get_bucket_lifecycle_configuration(Bucket="things")["Rules"] == [rule]
assert 'rule-id="old"' in s3.put_object(Bucket="things", Key="old/a", Body=b"")["Expiration"]
s3.delete_bucket_lifecycle(Bucket="things")
refused("NoSuchLifecycleConfiguration", s3.get_bucket_lifecycle_configuration, Bucket="things")

# Lists in pages.
names = [f"many/{number:02}" for number in range(25)]
for name in names:
    s3.put_object(Bucket="things", Key=name, Body=b"")
pages = s3.get_paginator("list_objects_v2").paginate(Bucket="things", Prefix="many/", PaginationConfig={"PageSize": 10})
assert [item["Key"] for page in pages for item in page["Contents"]] == names

# Signed addresses, for reading and writing without a key.
url = s3.generate_presigned_url("put_object", Params={"Bucket": "things", "Key": "signed",
                                                         "ContentType": "text/plain"})
urllib.request.urlopen(urllib.request.Request(url, b"by address", {"content-type": "text/plain"}, method="PUT")).close()
url = s3.generate_presigned_url("get_object", Params={"Bucket": "things", "Key": "signed"})
assert urllib.request.urlopen(url).read() == b"by address"

# Both versions of signatures: nothing can be added to an address or a form, and forms take large files.
http = urllib3.PoolManager(retries=False)
for version in "s3", "s3v4":
    signer = client("s3", endpoint_url=endpoint, config=Config(signature_version=version, s3={"addressing_style": "path"}))
    url = signer.generate_presigned_url("put_object", Params={"Bucket": "things", "Key": "signed"})
    assert http.request("PUT", url, headers={"x-amz-copy-source": "/things/large"}).status == 403
    assert http.request("PUT", url + "&x-amz-copy-source=/things/large").status == 403
    # The key of a node without users is no secret, so it does not admit other web sites.
    answer = http.request("PUT", url, headers={"Origin": "https://other.test"})
    assert (answer.status, answer.headers["X-Content-Type-Options"]) == (403, "nosniff")
    assert "sandbox" in answer.headers["Content-Security-Policy"]
    assert signer.get_object(Bucket="things", Key="signed")["Body"].read() == b"by address"
    assert signer.list_objects(Bucket="things", Prefix="signed")["Contents"]
    assert http.request("GET", signer.generate_presigned_url("list_objects", Params={"Bucket": "things"})).status == 200
    missing = http.request("GET", signer.generate_presigned_url("get_object", Params={"Bucket": "things", "Key": "none"}))
    assert f"<RequestId>{missing.headers['x-amz-request-id']}</RequestId></Error>".encode() in missing.data

    form = signer.generate_presigned_post("things", version + "/${filename}")
    for change, data, status in ({}, large, 204), ({"key": "other"}, b"", 403), ({"policy": "e30="}, b"", 403):
        assert http.request("POST", form["url"], fields={**form["fields"], **change, "file": ("ü", data)}).status == status
    assert body(version + "/ü") == large

    # Metadata in the query, where other libraries put it for version 4 as well.
    def to_query(request, **_):
        request.url += "?x-amz-meta-colour=" + request.headers["x-amz-meta-colour"]
        del request.headers["x-amz-meta-colour"]

    if version == "s3v4":
        signer.meta.events.register("before-sign.s3.PutObject", to_query)
    url = signer.generate_presigned_url("put_object", Params={"Bucket": "things", "Key": "m", "Metadata": {"colour": version}})
    assert http.request("PUT", url, body=b"x").status == 200
    assert s3.head_object(Bucket="things", Key="m")["Metadata"] == {"colour": version}

s3.put_object(Bucket="things", Key="named", Body=b"", ContentDisposition='attachment; filename="Grüße"')
