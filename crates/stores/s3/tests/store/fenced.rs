//! Objects that reject a late holder.

use std::assert_matches;

use fencepost_core::{error::ErrorKind, fence::Fence};
use fencepost_patterns::fenced::{FencedObject, Objects, Put, Refused};
use fencepost_s3::Bucket;
use fencepost_servers::{ObjectServer, StoreServer};
use futures_util::future::join_all;

use crate::{assert_fails, azurite, minio};

async fn bucket(server: &ObjectServer) -> Bucket {
    Bucket::open(&format!("{}&timeout=30s", server.url())).await.unwrap()
}

fn fence(number: u64) -> Fence {
    Fence::new(number).unwrap()
}

#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn a_late_holder_cannot_overwrite_an_object() {
    for server in [minio(), azurite()] {
        server.request("PUT", "bucket/app/data/late", &["--data", "from before"]).unwrap();
        let bucket = bucket(&server).await;
        let object = FencedObject::new(bucket.clone(), "data/late");
        assert_eq!(object.advance(fence(1)).await.unwrap().unwrap(), b"from before");
        // The first holder has checked the fence and is paused. The second one leaves the content as it is.
        let checked = bucket.get("data/late").await.unwrap().unwrap();
        object.advance(fence(2)).await.unwrap();
        assert_eq!(bucket.put("data/late", b"late", fence(1), Some(&checked.tag)).await.unwrap(), Put::Conflict);
        assert_matches!(object.replace(fence(1), b"late").await, Err(Refused::Stale { seen }) if seen == fence(2));
        assert_eq!(bucket.get("data/late").await.unwrap().unwrap().body, b"from before");

        // Users have objects in this format.
        let stored = format!("fencepost-object 1 7 {}\ncontent", "01".repeat(20));
        server.request("PUT", "bucket/app/data/stored", &["--data-binary", &stored]).unwrap();
        let stored = bucket.get("data/stored").await.unwrap().unwrap();
        assert_eq!((stored.fence, &*stored.body), (Some(fence(7)), &b"content"[..]));
    }
}

#[tokio::test]
#[ignore = "needs MinIO, Azurite"]
async fn the_highest_fence_wins_a_race() {
    for server in [minio(), azurite()] {
        let object = FencedObject::new(bucket(&server).await, "data/race");
        join_all((1..=12).rev().map(async |number: u8| object.replace(fence(number.into()), &[number]).await)).await;
        assert_eq!(object.advance(fence(13)).await.unwrap().unwrap(), [12]);
    }
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn the_same_content_never_brings_an_etag_back() {
    let server = minio();
    let bucket = bucket(&server).await;
    let Put::Done(first) = bucket.put("data/same", b"a", fence(1), None).await.unwrap() else { panic!("a conflict") };
    assert_matches!(bucket.put("data/same", b"a", fence(1), Some(&first)).await.unwrap(), Put::Done(_));
    assert_eq!(bucket.put("data/same", b"b", fence(1), Some(&first)).await.unwrap(), Put::Conflict);
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn bad_keys_large_objects_and_unknown_formats_are_refused() {
    let server = minio();
    let bucket = bucket(&server).await;
    for key in ["", "../x", "a//b", "a/", &"x".repeat(1025)] {
        assert_fails(bucket.get(key).await, ErrorKind::InvalidInput, "key");
    }
    assert_fails(bucket.put("data/big", &vec![0; 64 << 20], fence(1), None).await, ErrorKind::InvalidInput, "64 MiB");
    server.request("PUT", "bucket/app/data/newer", &["--data-binary", "fencepost-object 2 7 x\n"]).unwrap();
    assert_fails(bucket.get("data/newer").await, ErrorKind::Corrupt, "newer Fencepost");
}
