//! Compares listings with a model, which is a sorted set of keys, over an imitation of SeaweedFS and over the real one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::Method;
use dujiang_assignment::StorageAssignment;
use dujiang_service::s3::signature::Query;
use dujiang_service::s3::xml;
use dujiang_types::Secret;
use futures_util::FutureExt as _;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;

use super::walk::{Directories, DirectoryPage, Object, Read, directory_of};
use super::{ListQuery, SeaweedBucket, Walk};
use crate::error::Error;
use crate::request::{S3Request, check_key, decode};
use crate::upstream::Upstream;

/// The characters are on both sides of `/` in byte order, and include those that URLs and XML escape.
const NAME: &str = "a|a|b|[ab][-.0ab]{1,2}|[a +%&?é\u{FFFF}\u{10FFFF}]{1,2}";

/// The content of a bucket.
#[derive(Debug, Default)]
struct Content {
    keys: BTreeSet<String>,
    /// Keys that were written and deleted, whose directories remain.
    deleted: BTreeSet<String>,
}

fn contents() -> impl Strategy<Value = Content> {
    let path = (vec(NAME, 1..=3), 0..10_u8);
    vec(path, 0..60).prop_map(|paths| {
        let mut content = Content::default();
        for (segments, kind) in paths {
            let key = segments.join("/") + if kind == 0 { "/" } else { "" };

            // SeaweedFS cannot have a file and a directory with the same name.
            let conflicts = content.keys.iter().chain(&content.deleted).any(|other| {
                key == *other
                    || key.starts_with(&format!("{other}/"))
                    || other.starts_with(&format!("{key}/"))
            });
            if conflicts || check_key(&key).is_err() {
                continue;
            }

            if matches!(kind, 1..=3) {
                content.deleted.insert(key);
            } else {
                content.keys.insert(key);
            }
        }
        content
    })
}

/// A text that is usually the start of a key, because a random text would rarely match anything.
#[derive(Debug, Clone)]
struct Fragment {
    key: Index,
    characters: usize,
    suffix: &'static str,
}

impl Fragment {
    fn text(&self, keys: &BTreeSet<String>) -> String {
        let key = keys.iter().nth(self.key.index(keys.len() + 1));
        let start = key.into_iter().flat_map(|key| key.chars());
        start.take(self.characters).collect::<String>() + self.suffix
    }
}

fn fragments(characters_max: usize) -> impl Strategy<Value = Fragment> {
    let suffixes = select(&["", "", "", "", "", "", "/", "-", "a", "//", "/..-"][..]);
    (any::<Index>(), 0..=characters_max, suffixes).prop_map(|(key, characters, suffix)| Fragment {
        key,
        characters,
        suffix,
    })
}

/// What a client asks for.
#[derive(Debug, Clone)]
struct Case {
    prefix: Fragment,
    marker: Option<Fragment>,
    delimiter: &'static str,
    page_size: usize,
    is_version_2: bool,
}

fn cases() -> impl Strategy<Value = Case> {
    (
        fragments(3),
        proptest::option::of(fragments(10)),
        select(&["", "", "", "/", "/", "-", "a", "/a", "."][..]),
        select(&[1_usize, 2, 3, 7, 1_000][..]),
        any::<bool>(),
    )
        .prop_map(
            |(prefix, marker, delimiter, page_size, is_version_2)| Case {
                prefix,
                marker,
                delimiter,
                page_size,
                is_version_2,
            },
        )
}

/// The keys and common prefixes that S3 lists, each with whether it is a common prefix.
fn model(
    keys: &BTreeSet<String>,
    prefix: &str,
    delimiter: &str,
    marker: &str,
) -> Vec<(String, bool)> {
    let mut entries = BTreeSet::new();
    for key in keys.iter().filter(|key| key.starts_with(prefix)) {
        entries.insert(match key[prefix.len()..].find(delimiter) {
            Some(offset) if !delimiter.is_empty() => {
                let end = prefix.len() + offset + delimiter.len();
                (key[..end].to_owned(), true)
            }
            _ => (key.clone(), false),
        });
    }

    entries.retain(|(entry, _)| entry.as_str() > marker);
    entries.into_iter().collect()
}

/// Follows the pages as an S3 client does, and compares each page with the model.
async fn check(bucket: &impl Directories, keys: &BTreeSet<String>, case: &Case) {
    let prefix = case.prefix.text(keys);
    let marker = case.marker.as_ref().map(|marker| marker.text(keys));
    let marker = marker.unwrap_or_default();
    let expected = model(keys, &prefix, case.delimiter, &marker);

    let mut query = Query::from([
        ("prefix".to_owned(), prefix),
        ("delimiter".to_owned(), case.delimiter.to_owned()),
        ("max-keys".to_owned(), case.page_size.to_string()),
        ("encoding-type".to_owned(), "url".to_owned()),
    ]);
    if case.is_version_2 {
        query.insert("list-type".to_owned(), "2".to_owned());
        query.insert("start-after".to_owned(), marker);
    } else {
        query.insert("marker".to_owned(), marker);
    }

    let mut remaining = &expected[..];
    loop {
        let list = ListQuery::parse(&query).unwrap();
        let document = list.execute(bucket, "own").await.unwrap();
        let text = |element: &str, name: &str| decode(&xml::text(element, name).unwrap()).unwrap();

        let (page, rest) = remaining.split_at(case.page_size.min(remaining.len()));
        for (element, field, is_common) in [
            ("Contents", "Key", false),
            ("CommonPrefixes", "Prefix", true),
        ] {
            let listed: Vec<String> = xml::all(&document, element)
                .into_iter()
                .map(|content| text(content, field))
                .collect();
            let wanted: Vec<String> = page
                .iter()
                .filter(|entry| entry.1 == is_common)
                .map(|entry| entry.0.clone())
                .collect();
            assert_eq!(listed, wanted, "{element} for {query:?} of {keys:?}");
        }

        let is_truncated = text(&document, "IsTruncated") == "true";
        assert_eq!(is_truncated, !rest.is_empty(), "{query:?} of {keys:?}");
        if !is_truncated {
            return;
        }

        let (parameter, element) = if case.is_version_2 {
            ("continuation-token", "NextContinuationToken")
        } else {
            ("marker", "NextMarker")
        };
        query.insert(parameter.to_owned(), text(&document, element));
        remaining = rest;
    }
}

/// Makes a small directory take several pages.
struct SmallPages<'a, D>(&'a D);

impl<D: Directories> Directories for SmallPages<'_, D> {
    const FIRST_PAGE_ENTRIES: usize = 2;
    const PAGE_ENTRIES_MAX: usize = 3;

    async fn read(&self, read: &Read) -> Result<DirectoryPage, Error> {
        self.0.read(read).await
    }
}

/// Like SeaweedFS, it orders entries by name, keeps empty directories, and can call a full page complete.
#[derive(Default)]
struct FakeSeaweed {
    /// The entries of each directory by their path without a final slash, each with whether it is a directory.
    directories: BTreeMap<String, BTreeMap<String, bool>>,
    keys: BTreeSet<String>,
    reads: AtomicUsize,
}

impl FakeSeaweed {
    fn new(content: &Content) -> Self {
        let mut fake = Self::default();
        fake.keys.clone_from(&content.keys);

        for key in content.keys.iter().chain(&content.deleted) {
            let mut entries: Vec<(&str, bool)> = key
                .match_indices('/')
                .map(|(end, _)| (&key[..end], true))
                .collect();
            if content.keys.contains(key) && !key.ends_with('/') {
                entries.push((key, false));
            }

            for (path, is_directory) in entries {
                let parent = fake.directories.entry(directory_of(path).to_owned());
                parent.or_default().insert(path.to_owned(), is_directory);
            }
        }
        fake
    }

    fn page(&self, read: &Read) -> DirectoryPage {
        let directory = read.directory.as_str();
        assert!(directory.is_empty() || check_key(directory).is_ok());
        if !read.start_after.is_empty() {
            assert_eq!(directory_of(&read.start_after), directory, "{read:?}");
        }
        self.reads.fetch_add(1, Ordering::Relaxed);

        let object = |key: &str| Object {
            key: key.to_owned(),
            ..Object::default()
        };
        let mut page = DirectoryPage::default();
        if read.start_after.is_empty() && self.keys.contains(directory) {
            page.objects.push(object(directory));
        }

        let entries = self
            .directories
            .get(directory)
            .into_iter()
            .flat_map(|entries| entries.range(read.start_after.clone()..))
            .filter(|(path, _)| **path > read.start_after)
            .take(read.entries_max - page.objects.len());
        for (path, is_directory) in entries {
            if *is_directory {
                page.directories.push(format!("{path}/"));
            } else {
                page.objects.push(object(path));
            }
        }
        page
    }
}

impl Directories for FakeSeaweed {
    fn read(&self, read: &Read) -> impl Future<Output = Result<DirectoryPage, Error>> + Send {
        std::future::ready(Ok(self.page(read)))
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn lists_every_key_once_and_in_order(content in contents(), cases in vec(cases(), 1..6)) {
        let fake = FakeSeaweed::new(&content);
        for case in &cases {
            check(&fake, &content.keys, case).now_or_never().unwrap();
            check(&SmallPages(&fake), &content.keys, case).now_or_never().unwrap();
        }
    }
}

#[tokio::test]
async fn memory_and_reads_do_not_grow_with_the_bucket() {
    let keys = (0..10_000).flat_map(|number| [format!("a-{number}"), format!("a/{number}/b")]);
    let fake = FakeSeaweed::new(&Content {
        keys: keys.collect(),
        ..Content::default()
    });

    let mut walk = Walk::new(&fake, "", "");
    for key in &fake.keys {
        assert_eq!(walk.next().await.unwrap().unwrap().key, *key);
        assert!(walk.queued_items() < 1_100, "{}", walk.queued_items());
    }

    for parameters in [
        [("marker", "a/5000/b"), ("max-keys", "1")],
        [("marker", "a-9999"), ("delimiter", "/")],
        [("delimiter", "-"), ("max-keys", "1")],
        [("prefix", "a-500"), ("max-keys", "1000")],
    ] {
        fake.reads.store(0, Ordering::Relaxed);
        let query = parameters.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let query = Query::from(query);
        let list = ListQuery::parse(&query).unwrap();
        list.execute(&fake, "own").await.unwrap();

        let reads = fake.reads.load(Ordering::Relaxed);
        assert!(reads < 16, "{reads} reads for {query:?}");
    }
}

#[tokio::test]
async fn fails_if_the_store_repeats_a_page_or_leaves_the_prefix() {
    struct Repeating(&'static str);

    impl Directories for Repeating {
        fn read(&self, _: &Read) -> impl Future<Output = Result<DirectoryPage, Error>> + Send {
            std::future::ready(Ok(DirectoryPage {
                objects: vec![Object {
                    key: self.0.to_owned(),
                    ..Object::default()
                }],
                directories: Vec::new(),
                is_truncated: true,
            }))
        }
    }

    let query = Query::from([("prefix".to_owned(), "a/".to_owned())]);
    let list = ListQuery::parse(&query).unwrap();
    for key in ["a/1", "b/1"] {
        let result = list.execute(&Repeating(key), "own").await;
        assert!(matches!(result, Err(Error::Incomplete)), "{key}");
    }
}

#[test]
fn rejects_invalid_parameters() {
    for (name, value) in [
        ("max-keys", "-1"),
        ("continuation-token", "a/b"),
        ("encoding-type", "xml"),
    ] {
        let query = Query::from([
            ("list-type".to_owned(), "2".to_owned()),
            (name.to_owned(), value.to_owned()),
        ]);
        assert!(ListQuery::parse(&query).is_err(), "{name}");
    }
}

/// A SeaweedFS process, which the gateway uses as an existing service.
struct Server(Child);

impl Server {
    fn start(dir: &Path) -> (Self, Upstream) {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../scripts/s3-server");
        let child = Command::new(script)
            .arg(dir)
            .arg(dujiang_service::ports::free_port().to_string())
            .stdout(Stdio::piped())
            .spawn();
        let mut server = Self(child.unwrap());

        let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines();
        let spec: serde_json::Value =
            serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        let mut service = spec["s3"].clone();
        service.as_object_mut().unwrap().remove("bucket");

        let assignment = StorageAssignment {
            recovery: None,
            uid: "store".to_owned(),
            key: Secret("unused".to_owned()).into(),
            hosts: BTreeMap::new(),
            s3: Some(serde_json::from_value(service).unwrap()),
            buckets: BTreeMap::new(),
        };
        let upstream = Upstream::new(&assignment, Ipv4Addr::LOCALHOST.into()).unwrap();
        (server, upstream)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

async fn create_bucket(upstream: &Upstream, uid: &str, content: &Content) {
    upstream.create_bucket(uid).await.unwrap();
    assert!(upstream.is_seaweedfs(uid).await.unwrap());

    for key in content.keys.iter().chain(&content.deleted) {
        upstream.put(uid, key, String::new()).await.unwrap();
    }
    for key in &content.deleted {
        let request = S3Request::new(Method::DELETE, key);
        upstream.call(uid, request).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "full: SeaweedFS"]
async fn lists_and_copies_every_key_of_seaweedfs() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, upstream) = Server::start(dir.path());
    let mut runner = TestRunner::deterministic();

    for number in 0..8 {
        let uid = &format!("random-{number}");
        let content = contents().new_tree(&mut runner).unwrap().current();
        create_bucket(&upstream, uid, &content).await;

        // An unfinished upload creates the hidden directory `.uploads`.
        let upload = S3Request::new(Method::POST, "upload").with("uploads", "");
        upstream.call(uid, upload).await.unwrap().unwrap();

        let bucket = SeaweedBucket {
            upstream: &upstream,
            uid,
        };
        for _ in 0..30 {
            let case = cases().new_tree(&mut runner).unwrap().current();
            check(&bucket, &content.keys, &case).await;
            check(&SmallPages(&bucket), &content.keys, &case).await;
        }
    }

    // The recursive listing of SeaweedFS ends after the empty directories, and never reaches the objects.
    let mut content = Content {
        keys: BTreeSet::from(["scans/z?versionId=1 +%41".to_owned()]),
        deleted: (0..1_010)
            .map(|number| format!("scans/{number}/a"))
            .collect(),
    };
    create_bucket(&upstream, "sparse", &content).await;

    let mut copy = S3Request::new(Method::PUT, "scans-old/copy");
    copy.copy_source = content.keys.first().cloned();
    content.keys.insert(copy.key.clone());
    upstream.call("sparse", copy).await.unwrap().unwrap();

    let bucket = SeaweedBucket {
        upstream: &upstream,
        uid: "sparse",
    };
    let mut walk = Walk::new(&bucket, "scans", "");
    for key in &content.keys {
        assert_eq!(walk.next().await.unwrap().unwrap().key, *key);
    }
    assert_eq!(walk.next().await.unwrap(), None);
}
