//! The formats of files that an import reads.

use breccia_command::exit::Failure;
use breccia_transfer::exported::csv::KEY;
use clap::ValueEnum;

/// The delimiters that are detected, regardless of the format.
pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";

/// How rows are written in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Comma-separated values with a header.
    Csv,
    /// Tab-separated values with a header.
    Tsv,
    /// One JSON object per line.
    Ndjson,
    /// Apache Parquet.
    Parquet,
    /// An Excel workbook.
    Xlsx,
    /// The directory of a RocksDB database.
    Rocksdb,
}

/// The decimal separator of the numbers in a file. The other one separates thousands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Decimal {
    /// As in 1,234.50.
    Point,
    /// As in 1.234,50.
    Comma,
}

impl Format {
    /// Detects the format from the name of a file, or else from its first bytes.
    pub(super) fn of(name: &str, first: &[u8]) -> Result<Self, Failure> {
        match (Self::named(name), export_delimiter(first), first) {
            (Some(format), ..) => Ok(format),
            (_, Some(b'\t'), _) => Ok(Self::Tsv),
            (_, Some(_), _) => Ok(Self::Csv),
            // An empty file can be read in any format.
            (.., [] | [b'{' | b'[', ..]) => Ok(Self::Ndjson),
            _ => Err(Failure::usage(
                "cannot detect the format of the file: use --format csv, tsv or ndjson",
            )),
        }
    }

    /// The format that the extension of a name stands for.
    pub(super) fn named(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let stem = [".gz", ".zst", ".xz", ".bz2"].iter().find_map(|end| name.strip_suffix(end));
        match stem.unwrap_or(&name).rsplit_once('.')?.1 {
            "csv" => Some(Self::Csv),
            "tsv" | "tab" => Some(Self::Tsv),
            "ndjson" | "jsonl" | "json" => Some(Self::Ndjson),
            "parquet" => Some(Self::Parquet),
            "xlsx" | "xlsm" => Some(Self::Xlsx),
            _ => None,
        }
    }
}

/// The delimiter, if these are the first bytes of a CSV export. A program that saves the export
/// again may choose another delimiter and quote the names.
pub(super) fn export_delimiter(first: &[u8]) -> Option<u8> {
    let mut unquoted = first.iter().copied().filter(|byte| *byte != b'"');
    let is_key = unquoted.by_ref().take(KEY.len()).eq(KEY.bytes());
    unquoted.next().filter(|next| is_key && DELIMITERS.contains(next))
}

#[cfg(test)]
mod tests {
    use super::super::tests::source;
    use super::*;

    fn of(name: &str, text: &str) -> Option<Format> {
        let (first, same) = source("any", text).text().expect("reads");
        let read = std::io::read_to_string(same).expect("reads");
        assert_eq!(read, text.trim_start_matches('\u{feff}'));
        Format::of(name, &first).ok()
    }

    #[test]
    fn the_name_tells_the_format_and_else_the_first_bytes_do() {
        for (name, text, want) in [
            ("a.csv", "{", Some(Format::Csv)),
            ("a.CSV.gz", "", Some(Format::Csv)),
            ("a.b/c.tsv.zst", "", Some(Format::Tsv)),
            ("a.csv.xz", "", Some(Format::Csv)),
            ("a.tsv.bz2", "", Some(Format::Tsv)),
            ("a.jsonl", "a,b", Some(Format::Ndjson)),
            ("-", "\u{feff}\r\n {\"a\":1}", Some(Format::Ndjson)),
            ("/dev/fd/63", "{", Some(Format::Ndjson)),
            ("-", "[{\"a\":1}]", Some(Format::Ndjson)),
            ("-", "_key,a\nb,c\n", Some(Format::Csv)),
            ("-", "\"_key\",\"a\"\n", Some(Format::Csv)),
            ("-", "_key\ta\nb\tc\n", Some(Format::Tsv)),
            ("-", "", Some(Format::Ndjson)),
            ("-", "a,b\n", None),
            ("a.gz", "_keys,b\n", None),
        ] {
            assert_eq!(of(name, text), want, "{name} {text:?}");
        }
    }
}
