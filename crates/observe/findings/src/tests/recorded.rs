//! Faults that were planted on real programs, replayed from their evidence.

use std::{env, fs, path::Path};

use flate2::read::GzDecoder;

use super::*;

#[test]
fn each_recorded_fault_gets_its_answer() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("evidence");
    let mut files = Vec::from_iter(
        fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()),
    );
    files.sort();

    let mut answers = String::new();
    for file in files {
        let Some(fault) = file.strip_suffix(".json.gz") else { continue };
        let json = std::io::read_to_string(GzDecoder::new(fs::File::open(directory.join(&file)).unwrap())).unwrap();
        let evidence: Evidence<'_> = serde_json::from_str(&json).unwrap();
        let cause = Diagnosis::new(&evidence, None).cause("shop/front").unwrap_or_default();
        answers.extend(
            cause::all(&cause).map(|cause| format!("{fault}: {}\n  {}\n", cause.chain.join(" > "), cause.message)),
        );
    }
    let expected = directory.join("answers.txt");
    if env::var_os("WARREN_BLESS").is_some() {
        fs::write(&expected, &answers).unwrap();
    }
    assert!(answers == fs::read_to_string(expected).unwrap(), "set WARREN_BLESS=1 to accept:\n{answers}");
}
