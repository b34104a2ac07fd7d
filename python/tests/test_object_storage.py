"""Locks in S3 and Azure Blob Storage, on MinIO and Azurite."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path

import pytest
from conftest import Servers

import fencepost


@pytest.mark.parametrize(
    "store",
    [pytest.param("s3", marks=pytest.mark.needs("MinIO")), pytest.param("az", marks=pytest.mark.needs("Azurite"))],
)
def test_a_lock_in_a_bucket_excludes_others_and_its_fences_rise(servers: Servers, store: str) -> None:
    url = servers[store].url
    with contextlib.closing(fencepost.open(url)) as ours, contextlib.closing(fencepost.open(url)) as theirs:
        with ours.lock("orders/42") as first:
            fence = first.fence
            with pytest.raises(fencepost.Busy), theirs.lock("orders/42", wait=0):
                pass
        with theirs.lock("orders/42", wait=0) as second:
            assert second.fence > fence


@pytest.mark.needs("MinIO")
@pytest.mark.parametrize("profile", ["keys", "process"])
def test_a_profile_of_the_aws_command_logs_in(
    servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, profile: str
) -> None:
    url, path = servers["s3"].url.split("&credentials_file=")
    key_id, key = Path(path).read_text().split(":")
    (tmp_path / "issued").write_text(json.dumps({"Version": 1, "AccessKeyId": key_id, "SecretAccessKey": key}))
    (tmp_path / "credentials").write_text(f"[keys]\naws_access_key_id = {key_id}\naws_secret_access_key = {key}")
    (tmp_path / "config").write_text(f"[profile process]\ncredential_process = cat {tmp_path}/issued")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_PROFILE", profile)
    with contextlib.closing(fencepost.open(url + "&timeout=20s")) as locks, locks.lock(profile) as lease:
        assert lease.fence > 0
