"""Checks a bucket with boto3, from within its application. Its quota must be at most 1 GiB."""

import io
import os

import boto3
from botocore.exceptions import ClientError

s3 = boto3.client("s3")
NAME = os.environ["BUCKET_NAME"]


def read(key, **options):
    return s3.get_object(Bucket=NAME, Key=key, **options)["Body"].read()


def keys():
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=NAME, Prefix="check/", PaginationConfig={"PageSize": 2})
    return sorted(entry["Key"] for page in pages for entry in page.get("Contents", []))


def refused(code, call, **parameters):
    try:
        call(**{"Bucket": NAME, **parameters})
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error
    else:
        raise AssertionError(f"accepted: {parameters}")


# The largest is a multipart upload.
objects = {"check/empty": b"", "check/凭证 a+b&%41": b"text", "check/large": os.urandom(9 << 20)}
for key, content in objects.items():
    s3.upload_fileobj(io.BytesIO(content), NAME, key, {"Metadata": {"owner": "li"}})
    s3.copy_object(Bucket=NAME, Key=f"{key}-copy", CopySource={"Bucket": NAME, "Key": key})
    head = s3.head_object(Bucket=NAME, Key=key)
    assert (head["ContentLength"], head["Metadata"]) == (len(content), {"owner": "li"}), head
    assert read(key) == read(f"{key}-copy") == content, key

assert read("check/large", Range="bytes=5-9") == objects["check/large"][5:10]
assert keys() == sorted(key + suffix for key in objects for suffix in ["", "-copy"]), keys()

forger = boto3.client("s3", aws_access_key_id=NAME, aws_secret_access_key=NAME.upper())
refused("SignatureDoesNotMatch", forger.list_objects_v2)
refused("404", s3.head_object, Key="check/missing")
refused("AccessDenied", s3.list_objects_v2, Bucket="other")
refused("InvalidArgument", s3.copy_object, Key="check/stolen", CopySource=f"{NAME}/../other/key")
refused("NotImplemented", s3.delete_bucket)
refused("QuotaExceeded", s3.upload_part_copy, Key="check/huge", UploadId="1", PartNumber=1,
        CopySource=f"{NAME}/check/large", CopySourceRange=f"bytes=0-{1 << 30}")

# A directory is not an object, and a request for one key never affects a similar key.
s3.put_object(Bucket=NAME, Key="check/folder/")
before = keys()
for key in ["check", "check/", "check/folder", "check/large/"]:
    refused("404", s3.head_object, Key=key)
    refused("NoSuchKey", s3.get_object, Key=key)
    refused("NoSuchKey", s3.get_object, Key=key, IfNoneMatch="*")
    refused("NoSuchKey", s3.get_object_tagging, Key=key)
    refused("NoSuchKey", s3.copy_object, Key="check/copy", CopySource=f"{NAME}/{key}")
    refused("InvalidArgument", s3.put_object, Key=key, Body=b"text")
    s3.delete_object(Bucket=NAME, Key=key)
    s3.delete_objects(Bucket=NAME, Delete={"Objects": [{"Key": key}]})
refused("InvalidArgument", s3.put_object, Key="check/empty/a/b")
refused("NotImplemented", s3.get_object, Key="check/folder/", IfMatch='"other"')
refused("NotImplemented", s3.put_object_tagging, Key="check/folder/", Tagging={"TagSet": []})
assert keys() == before and read("check/folder/") == b"", keys()

result = s3.delete_objects(Bucket=NAME, Delete={"Objects": [{"Key": key} for key in [*keys(), "../other/key"]]})
assert [error["Key"] for error in result["Errors"]] == ["../other/key"], result
assert keys() == []
