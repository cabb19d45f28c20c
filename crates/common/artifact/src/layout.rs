//! Stores a package as an image in an OCI image layout, with a signature in cosign's "simple signing" format.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use dujiang_pki::ReleaseKey;
use dujiang_release::release::{Provenance, ReleaseSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::digest::{sha256, sha256_of_file};
use crate::error::{ArtifactError, file_error};
use crate::package::read_metadata;

/// The names of the image and of its signature within a layout.
pub(crate) const REFS: [&str; 2] = ["release", "signature"];
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const REF_NAME: &str = "org.opencontainers.image.ref.name";
const SIGNATURE: &str = "dev.cosignproject.cosign/signature";

/// The directory of an OCI image layout that holds one release: its image and its signature.
#[derive(Debug, Clone)]
pub struct Layout(pub PathBuf);

/// The two digests that identify a signed release: the digest of its OCI manifest, and the digest of its tar package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedImage {
    /// The digest of the image's manifest, as `sha256:HEX`.
    pub digest: String,
    /// The SHA-256 of the release's tar package, in hexadecimal.
    pub package_sha256: String,
}

impl From<&ReleaseSpec> for SignedImage {
    fn from(release: &ReleaseSpec) -> Self {
        Self {
            digest: release.digest.clone(),
            package_sha256: release.package_sha256.clone(),
        }
    }
}

/// The contents of a layout's JSON files, which is everything except the layers. The value contains no file paths, so
/// importing an untrusted value cannot write outside the layout.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LayoutIndex {
    index: String,
    blobs: Vec<String>,
}

impl Layout {
    /// The path of a blob, by its SHA-256 in hexadecimal.
    pub fn blob(&self, sha256: &str) -> PathBuf {
        self.0
            .join("blobs/sha256")
            .join(sha256.replace(['/', '.'], ""))
    }

    fn write(path: &Path, content: &str) -> Result<(), ArtifactError> {
        fs::write(path, content)
            .and_then(|()| File::open(path)?.sync_all())
            .map_err(file_error("write", path))
    }

    /// Writes a JSON document into the layout as a blob, and returns its OCI descriptor: the media type, digest and
    /// size.
    fn add(&self, media_type: &str, content: &Value) -> Result<Value, ArtifactError> {
        let text = content.to_string();
        let hash = sha256(content.to_string().as_bytes());
        Self::write(&self.blob(&hash), &text)?;
        Ok(json!({"mediaType": media_type, "digest": format!("sha256:{hash}"), "size": text.len()}))
    }

    fn add_image(&self, layers: &[Value], annotations: &Value) -> Result<Value, ArtifactError> {
        let architecture = if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "amd64"
        };
        let digests: Vec<&Value> = layers.iter().map(|layer| &layer["digest"]).collect();
        let config = json!({"architecture": architecture, "os": "linux", "config": {"Labels": annotations},
            "rootfs": {"type": "layers", "diff_ids": digests}});
        let config = self.add("application/vnd.oci.image.config.v1+json", &config)?;

        self.add(MANIFEST_TYPE, &json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers, "annotations": annotations}))
    }

    /// Moves a package or a dependency layer into the layout. The digest `sha256` is not verified.
    pub fn add_layer(&self, layer: &Path, sha256: &str) -> Result<(), ArtifactError> {
        let blob = self.blob(sha256);
        let stored = fs::create_dir_all(self.blob(""))
            .and_then(|()| fs::rename(layer, &blob))
            .and_then(|()| File::open(&blob));

        stored
            .and_then(|file| file.sync_all())
            .map_err(file_error("write", &blob))
    }

    fn describe_layer(&self, sha256: &str) -> Result<Value, ArtifactError> {
        let blob = self.blob(sha256);
        let size = blob.metadata().map_err(file_error("read", &blob))?.len();
        Ok(
            json!({"mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": format!("sha256:{sha256}"), "size": size}),
        )
    }

    /// The SHA-256 of each layer of `image` in hexadecimal: first the package, and then any dependency layer.
    pub fn layers(&self, image: &SignedImage) -> Result<Vec<String>, ArtifactError> {
        let (_, manifest) = self
            .read(&json!(image.digest))
            .ok_or(ArtifactError::AlteredManifest)?;
        let layers = manifest["layers"].as_array().into_iter().flatten();

        Ok(layers
            .filter_map(|layer| layer["digest"].as_str()?.strip_prefix("sha256:"))
            .map(str::to_owned)
            .collect())
    }

    fn write_index(&self, index: &str) -> Result<(), ArtifactError> {
        Self::write(
            &self.0.join("oci-layout"),
            r#"{"imageLayoutVersion":"1.0.0"}"#,
        )?;
        Self::write(&self.0.join("index.json"), index)
    }

    /// Reads the layout's index, manifests and signature, which is everything except the layers of `image`, so that
    /// [`Self::import`] can recreate the layout elsewhere. Nothing is verified.
    pub fn export_index(&self, image: &SignedImage) -> Result<LayoutIndex, ArtifactError> {
        let read = |path: PathBuf| fs::read_to_string(&path).map_err(file_error("read", &path));
        let layers = self.layers(image)?;
        let entries = fs::read_dir(self.blob("")).map_err(file_error("read", &self.0))?;
        let others = entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| !layers.iter().any(|layer| path.ends_with(layer)));

        Ok(LayoutIndex {
            index: read(self.0.join("index.json"))?,
            blobs: others.map(read).collect::<Result<_, _>>()?,
        })
    }

    /// Creates this layout from the exported index of another layout, and moves `package` into it. Nothing is verified:
    /// call [`Self::verify`] before using the layout.
    pub fn import(
        &self,
        index: &LayoutIndex,
        package: &Path,
        image: &SignedImage,
    ) -> Result<(), ArtifactError> {
        self.add_layer(package, &image.package_sha256)?;
        for blob in &index.blobs {
            Self::write(&self.blob(&sha256(blob.as_bytes())), blob)?;
        }

        self.write_index(&index.index)
    }

    /// Creates the layout, moves `package` into it and signs the image with `key`. `creator` becomes part of the
    /// manifest and must be unique, so that no two releases share a digest. If the package names a dependency layer,
    /// that layer must already be in the layout.
    pub fn create(
        &self,
        package: &Path,
        (pipeline, creator): (&str, &str),
        provenance: &Provenance,
        key: &ReleaseKey,
    ) -> Result<SignedImage, ArtifactError> {
        let package_sha256 = sha256_of_file(package)?;
        let metadata = read_metadata(package)?;
        self.add_layer(package, &package_sha256)?;

        let mut layers = vec![self.describe_layer(&package_sha256)?];
        if let Some(dependencies) = metadata.dependencies()? {
            layers.push(self.describe_layer(dependencies)?);
        }

        let annotations = json!({"org.opencontainers.image.title": pipeline, "org.opencontainers.image.revision": provenance.commit,
            "org.opencontainers.image.authors": creator});
        let mut image = self.add_image(&layers, &annotations)?;
        let digest = image["digest"].as_str().unwrap_or_default().to_owned();
        let claim = json!({"critical": {"identity": {"docker-reference": pipeline}, "image": {"docker-manifest-digest": digest},
            "type": "cosign container image signature"}, "optional": null});
        let mut payload = self.add("application/vnd.dev.cosign.simplesigning.v1+json", &claim)?;
        payload["annotations"] = json!({SIGNATURE: BASE64.encode(&key.sign(claim.to_string().as_bytes()).map_err(ArtifactError::Sign)?)});

        let mut signature = self.add_image(&[payload], &json!({}))?;
        // `cosign verify --local-image` finds the image and the signature by their `kind` annotation.
        image["annotations"] = json!({REF_NAME: REFS[0], "kind": "dev.cosignproject.cosign/image"});
        signature["annotations"] =
            json!({REF_NAME: REFS[1], "kind": "dev.cosignproject.cosign/sigs"});
        self.write_index(
            &json!({"schemaVersion": 2, "manifests": [image, signature]}).to_string(),
        )?;

        Ok(SignedImage {
            digest,
            package_sha256,
        })
    }

    /// Reads a JSON blob, as bytes and parsed. Returns `None` if the blob is missing, does not match `digest` or is not
    /// JSON.
    fn read(&self, digest: &Value) -> Option<(Vec<u8>, Value)> {
        let hash = digest.as_str()?.strip_prefix("sha256:")?;
        let bytes = fs::read(self.blob(hash))
            .ok()
            .filter(|bytes| sha256(bytes) == hash)?;
        serde_json::from_slice(&bytes)
            .ok()
            .map(|value| (bytes, value))
    }

    /// The manifest digest that the layout's signature covers, or `None` if the signature is missing or was not made
    /// with `key`.
    fn signed_digest(&self, key: &ReleaseKey) -> Option<Value> {
        let index: Value =
            serde_json::from_slice(&fs::read(self.0.join("index.json")).ok()?).ok()?;
        let descriptor = index["manifests"]
            .as_array()?
            .iter()
            .find(|manifest| manifest["annotations"][REF_NAME] == REFS[1])?;
        let layer = &self.read(&descriptor["digest"])?.1["layers"][0];
        let (bytes, claim) = self.read(&layer["digest"])?;
        let signature = BASE64
            .decode(layer["annotations"][SIGNATURE].as_str()?.as_bytes())
            .ok()?;

        key.verify(&bytes, &signature)
            .then(|| claim["critical"]["image"]["docker-manifest-digest"].clone())
    }

    /// Verifies that `key` signed the image's manifest, that the manifest names the package, and that each layer
    /// matches its SHA-256. Returns the package's path.
    pub fn verify(&self, image: &SignedImage, key: &ReleaseKey) -> Result<PathBuf, ArtifactError> {
        let package = self.verify_signature(image, key)?;
        for layer in self.layers(image)? {
            if sha256_of_file(&self.blob(&layer))? != layer {
                return Err(ArtifactError::AlteredPackage);
            }
        }

        Ok(package)
    }

    /// Verifies the signature and the manifest like [`Self::verify`], but does not hash the layers. Returns the
    /// package's path.
    pub fn verify_signature(
        &self,
        image: &SignedImage,
        key: &ReleaseKey,
    ) -> Result<PathBuf, ArtifactError> {
        let digest = json!(image.digest);
        let (_, manifest) = self.read(&digest).ok_or(ArtifactError::AlteredManifest)?;
        if self.signed_digest(key) != Some(digest) {
            return Err(ArtifactError::Unsigned);
        }

        let package = self.blob(&image.package_sha256);
        let expected = format!("sha256:{}", image.package_sha256);
        if manifest["layers"][0]["digest"] != expected {
            return Err(ArtifactError::AlteredPackage);
        }

        Ok(package)
    }
}
