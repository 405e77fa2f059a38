//! Reads a configuration file as text.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::{ConfigError, Problem};

/// About 30,000 nodes. Parsing takes some thirty times a file's size in memory.
const LARGEST_MIB: u64 = 4;

pub(super) fn read(path: &Path) -> Result<String, ConfigError> {
    let invalid = |line, what| ConfigError::Invalid {
        path: path.to_owned(),
        problems: vec![Problem { line, what }],
    };
    let (largest, mut bytes) = (LARGEST_MIB << 20, Vec::new());
    let read = File::open(path).and_then(|file| file.take(largest + 1).read_to_end(&mut bytes));
    let length = read.map_err(|cause| match cause.kind() {
        io::ErrorKind::NotFound => ConfigError::Missing(path.to_owned()),
        _ => ConfigError::Unreadable { path: path.to_owned(), cause },
    })?;
    if length as u64 > largest {
        let what = format!(
            "the file is larger than {LARGEST_MIB} MiB; check that this is a configuration file"
        );
        return Err(invalid(1, what));
    }
    String::from_utf8(bytes).map_err(|error| {
        let sound = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = 1 + sound.iter().filter(|byte| **byte == b'\n').count();
        invalid(
            line,
            "this line is not UTF-8 text; check that this is a configuration file".to_owned(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_up_to_the_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4 << 20).unwrap();
        assert_eq!(read(file.path()).unwrap().len(), 4 << 20);
        file.as_file().set_len(1 << 40).unwrap();
        let error = read(file.path()).unwrap_err().to_string();
        assert!(error.contains("larger than 4 MiB"), "{error}");
    }
}
