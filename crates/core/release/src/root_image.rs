//! The value of `root_image`, in the notation of skopeo.

/// The transports of skopeo that read a file or a directory.
const LOCAL_TRANSPORTS: [&str; 3] = ["docker-archive:", "oci-archive:", "oci:"];

/// The path in a `reference` such as `docker-archive:images.tar:shop:1.2`. `None` for an image in a registry.
pub fn path_of(reference: &str) -> Option<&str> {
    let rest = LOCAL_TRANSPORTS
        .iter()
        .find_map(|transport| reference.strip_prefix(transport))?;
    rest.split(':').next()
}

/// The argument from which skopeo copies. Any reference without a path names a registry, and no other transport.
pub fn source_of(reference: &str) -> String {
    match path_of(reference) {
        Some(_) => reference.to_owned(),
        None => format!("docker://{}", reference.trim_start_matches("docker://")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_is_a_path_or_a_registry() {
        for (reference, path, source) in [
            (
                "docker-archive:a.tar:shop:1",
                Some("a.tar"),
                "docker-archive:a.tar:shop:1",
            ),
            ("oci:layout", Some("layout"), "oci:layout"),
            (
                "docker://r.example/shop:1",
                None,
                "docker://r.example/shop:1",
            ),
            ("dir:/etc", None, "docker://dir:/etc"),
        ] {
            assert_eq!(
                (path_of(reference), source_of(reference).as_str()),
                (path, source)
            );
        }
    }
}
