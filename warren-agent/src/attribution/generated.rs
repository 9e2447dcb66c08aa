//! Recognises the names that engines generate. Each would have series of its own, of which few ever count twice.

/// The first words of the names that Docker and Podman generate.
const ADJECTIVES: &str = "admiring adoring affectionate agitated amazing angry awesome beautiful blissful bold boring \
    brave busy charming clever compassionate competent condescending confident cool cranky crazy dazzling determined \
    distracted dreamy eager ecstatic elastic elated elegant eloquent epic exciting fervent festive flamboyant focused \
    friendly frosty funny gallant gifted goofy gracious great happy hardcore heuristic hopeful hungry infallible \
    inspiring intelligent interesting jolly jovial keen kind laughing loving lucid magical modest musing mystifying \
    naughty nervous nice nifty nostalgic objective optimistic peaceful pedantic pensive practical priceless quirky \
    quizzical recursing relaxed reverent romantic sad serene sharp silly sleepy stoic strange stupefied suspicious \
    sweet tender thirsty trusting unruffled upbeat vibrant vigilant vigorous wizardly wonderful xenodochial youthful \
    zealous zen";
/// The characters of the suffixes that Kubernetes generates.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
/// The length of such a suffix, and of the part of the ID that nerdctl appends.
const SUFFIX_LEN: usize = 5;

/// Returns the name that a container shares with others if its own is generated: `IMAGE:TAG`, which is no container's.
pub(super) fn of_container(id: &str, name: &str, image: &str) -> Option<String> {
    if let Some((image, suffix)) = name.rsplit_once('-')
        && Some(suffix) == id.get(..SUFFIX_LEN)
        && id != name
    {
        return Some(format!("{image}:"));
    }
    let (adjective, surname) = name.split_once('_')?;
    // A digit is appended if the name is taken.
    let surname = surname.strip_suffix(|last: char| last.is_ascii_digit()).unwrap_or(surname);
    if !ADJECTIVES.split(' ').any(|known| known == adjective) || !surname.bytes().all(|byte| byte.is_ascii_lowercase())
    {
        return None;
    }
    let (repository, tag) = warren_telemetry::split_image(image);
    // Each step of Docker's classic builder has an image of its own.
    if repository == "sha256" || (tag.is_none() && repository.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        return Some("untagged:".to_owned());
    }
    Some(format!("{}:{}", repository.rsplit('/').next()?, tag.unwrap_or("latest")))
}

/// Returns the `generateName` of a pod or Job, if its name looks as if it had one.
pub(super) fn prefix(name: &str) -> Option<String> {
    let (prefix, suffix) = name.rsplit_once('-')?;
    (suffix.len() == SUFFIX_LEN && suffix.bytes().all(|byte| ALPHABET.contains(&byte))).then(|| prefix.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_are_shared() {
        for (name, image, expected) in [
            ("zen_wu", "busybox", Some("busybox:latest")),
            ("brave_curie7", "example.com:5000/ci/node:22@sha256:01", Some("node:22")),
            ("sad_bell", "sha256:0123", Some("untagged:")),
            ("alpine-0a1b2", "", Some("alpine:")),
            ("my_app", "app", None),
            ("elastic_node_1", "app", None),
        ] {
            assert_eq!(of_container("0a1b2c3d", name, image).as_deref(), expected, "{name}");
        }
        let prefixes = ["ci-run-x7k2p", "my-nginx", "db-0", "x7k2p"].map(prefix);
        assert_eq!(prefixes, [Some("ci-run".to_owned()), None, None, None]);
    }
}
