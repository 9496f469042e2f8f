//! Completes an image whose layers an engine does not save.
//!
//! Before Docker 29.9, the containerd store downloads no layer that it has unpacked for another image. It runs such an
//! image, but saves none of its layers (moby/moby#49473). The other image is usually an earlier version, which our store
//! has. So the engine gets another manifest for the same image, which names our copies of those layers.

use std::collections::BTreeMap;
use std::io;

use serde::Deserialize;
use serde_json::{Value, json};

use super::store::{Archive, Blob, Store};

const OCI: &str = "application/vnd.oci.image";

#[derive(Deserialize)]
struct Manifest {
    config: Value,
    layers: Vec<Value>,
}

/// The layers in the store, by the digest of their unpacked content.
fn known_layers(store: &Store) -> BTreeMap<String, Blob> {
    let mut known = BTreeMap::new();
    for archive in store.archives() {
        let Some(contents) = store.contents(&archive) else { continue };
        let config: Value = archive.file(&contents.config).and_then(|blob| store.json(blob)).unwrap_or_default();
        let ids = config.pointer("/rootfs/diff_ids").and_then(Value::as_array).into_iter().flatten();
        for (id, name) in ids.zip(contents.layers.iter().flatten()) {
            known.extend(id.as_str().map(str::to_owned).zip(archive.file(name).cloned()));
        }
    }
    known
}

/// The manifest for this host's platform.
fn manifest_in(store: &Store, archive: &Archive) -> Option<Manifest> {
    let config = store.contents(archive)?.config.replace("blobs/sha256/", "sha256:");
    let mut manifests = archive.files.iter().filter_map(|(_, blob)| store.json::<Manifest>(blob));
    manifests.find(|manifest| manifest.config.get("digest").is_some_and(|digest| *digest == config))
}

fn descriptor(kind: &str, blob: &Blob) -> Value {
    json!({"mediaType": format!("{OCI}.{kind}"), "digest": format!("sha256:{}", blob.digest), "size": blob.size})
}

/// The archive after whose loading the engine saves the image `name` whole. `partial` is the one that it has saved, and
/// `ids` are the digests of the unpacked layers. `None` if the store has none of them.
pub(super) fn supplement(store: &Store, partial: &Archive, name: &str, ids: &[String]) -> io::Result<Option<Archive>> {
    let Some(Manifest { config, mut layers }) = manifest_in(store, partial) else { return Ok(None) };
    let (known, mut blobs) = (known_layers(store), Vec::new());
    for (layer, id) in layers.iter_mut().zip(ids) {
        if let Some(blob) = known.get(id) {
            // The engine finds out which compression a layer has.
            *layer = descriptor(if id.ends_with(&blob.digest) { "layer.v1.tar" } else { "layer.v1.tar+gzip" }, blob);
            blobs.push(blob.clone());
        }
    }
    if blobs.is_empty() {
        return Ok(None);
    }
    let add = |value: Value| {
        let text = value.to_string();
        store.add_blob(text.as_bytes(), text.len() as u64)
    };
    let kind = "manifest.v1+json";
    let manifest =
        add(json!({"schemaVersion": 2, "mediaType": format!("{OCI}.{kind}"), "config": config, "layers": layers}))?;
    let mut named = descriptor(kind, &manifest);
    named
        .as_object_mut()
        .and_then(|fields| fields.insert("annotations".into(), json!({"io.containerd.image.name": name})));
    let mut files = vec![
        ("oci-layout".to_owned(), add(json!({"imageLayoutVersion": "1.0.0"}))?),
        ("index.json".to_owned(), add(json!({"schemaVersion": 2, "manifests": [named]}))?),
    ];
    files.extend(blobs.into_iter().chain([manifest]).map(|blob| (format!("blobs/sha256/{}", blob.digest), blob)));
    Ok(Some(Archive { files, ..Archive::default() }))
}

#[cfg(test)]
mod tests {
    use super::super::store::tests::new_store;
    use super::*;

    fn add(store: &Store, text: &str) -> (String, Blob) {
        let blob = store.add_blob(text.as_bytes(), text.len() as u64).unwrap();
        (format!("blobs/sha256/{}", blob.digest), blob)
    }

    fn listing(store: &Store, config: &str, layers: &[&str]) -> (String, Blob) {
        ("manifest.json".into(), add(store, &json!([{"Config": config, "Layers": layers}]).to_string()).1)
    }

    #[test]
    fn version_without_a_layer_is_not_kept_and_gets_it_from_an_earlier_one() {
        let (_directory, store) = new_store();
        let base = add(&store, "base");
        let ids = [format!("sha256:{}", base.1.digest), "sha256:02".to_owned()];
        let layers = json!([{"digest": "sha256:0a"}, {"digest": "sha256:0b"}]);
        let manifest = add(&store, &json!({"config": {"digest": "sha256:0c"}, "layers": layers}).to_string());
        let files = vec![manifest, listing(&store, "blobs/sha256/0c", &["blobs/sha256/0a", "blobs/sha256/0b"])];
        let partial = Archive { files, ..Archive::default() };
        // The last release has stored such archives.
        store.add("02", &partial).unwrap();
        assert_eq!(store.archive("02"), None);
        assert_eq!(supplement(&store, &partial, "web:02", &ids).unwrap(), None);

        let config = add(&store, &json!({"rootfs": {"diff_ids": [ids[0]]}}).to_string());
        let files = vec![listing(&store, &config.0, &["1/layer.tar"]), config, base.clone()];
        let links = vec![("1/layer.tar".into(), format!("../{}", base.0))];
        store.add("01", &Archive { files, links, ..Archive::default() }).unwrap();
        assert!(store.archive("01").is_some());
        let extra = supplement(&store, &partial, "web:02", &ids).unwrap().unwrap();
        let manifest: Manifest = store.json(&extra.files.last().unwrap().1).unwrap();
        assert_eq!(manifest.layers, [descriptor("layer.v1.tar", &base.1), layers[1].clone()]);
        assert!(extra.files.contains(&base));
    }
}
