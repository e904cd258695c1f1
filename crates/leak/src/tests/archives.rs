//! Archives in each other and in text. Each fixture has a `job.log` with the value on its second line.

use super::*;

/// From `zip -fz`.
pub(super) const ZIP64: &[u8] = include_bytes!("archives/zip64.zip");
/// From `jar`, which writes data descriptors.
pub(super) const STREAMED: &[u8] = include_bytes!("archives/streamed.zip");
/// From GNU tar.
const PAX: &[u8] = include_bytes!("archives/pax.tar.gz");

type Wrapper = fn(&[u8]) -> Vec<u8>;

const CONTAINERS: [Wrapper; 4] =
    [<[u8]>::to_vec, |it| gzip(it), |it| tar_of("inner", it), |it| zip_of("inner", it)];
const EMBEDDINGS: [Wrapper; 5] = [
    <[u8]>::to_vec,
    |it| format!("{:#}", json!({"content": {"text": STANDARD.encode(it)}})).into(),
    |it| format!("Subject: logs\n\n{}\n--end--\n", wrapped(it, 76)).into(),
    |it| framed(&wrapped(it, 64), LINE_FRAMES[0]).into(),
    |it| format!("data: {}\n", hex::encode(it)).into(),
];

pub(super) fn tar_of(name: &str, content: &[u8]) -> Vec<u8> {
    let (mut builder, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(content.len() as u64);
    builder.append_data(&mut header, name, content).unwrap();
    builder.into_inner().unwrap()
}

fn zip_of(name: &str, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut archive = rawzip::ZipArchiveWriter::new(&mut bytes);
    let (mut entry, config) = archive.new_file(name).start().unwrap();
    let mut writer = config.wrap(&mut entry);
    std::io::Write::write_all(&mut writer, content).unwrap();
    let (_, descriptor) = writer.finish().unwrap();
    entry.finish(descriptor).unwrap();
    archive.finish().unwrap();
    bytes
}

fn check_everywhere(bytes: &[u8], check: impl Fn(&Report, &str)) {
    for (container, pack) in CONTAINERS.iter().enumerate() {
        for (embedding, embed) in EMBEDDINGS.iter().enumerate() {
            let (input, case) =
                (embed(&pack(bytes)), format!("container {container}, embedding {embedding}"));
            check(&search(&input, &[VALUE]).unwrap(), &case);
            check(&search(zip_of("outer", &input), &[VALUE]).unwrap(), &format!("{case}, zipped"));
        }
    }
}

#[test]
fn a_match_names_its_member_in_every_container_and_embedding() {
    let rotated = tar_of("job.log", &gzip(format!("start\nPASSWORD={VALUE}\n")));
    for bytes in [ZIP64, STREAMED, PAX, rotated.as_slice()] {
        check_everywhere(bytes, |report, case| {
            let index = position_of(report, VALUE).expect(case);
            let listed = report.scrubber([index]).locations(&[index]).listed;
            assert!(listed.iter().any(|it| it.ends_with("!job.log:2")), "{case}: {listed:?}");
            assert_eq!(warnings(report), "", "{case}");
        });
    }
}

#[test]
fn unreadable_content_is_a_warning_in_every_container_and_embedding() {
    let pdf = b"%PDF-1.4\n1 0 obj\n<< /Filter /ASCII85Decode >>\nstream\nGapQh0E=F~>\nendstream\nendobj\n"
        .as_slice();
    for (bytes, expected) in [
        (include_bytes!("archives/encrypted.zip").to_vec(), "encrypted"),
        (include_bytes!("archives/bzip2.zip").to_vec(), "unsupported"),
        (STREAMED[..STREAMED.len() - 30].to_vec(), "archive"),
        (tar_of("job.log", b"start")[..1024].to_vec(), "cut off"),
        (pdf.to_vec(), "PDF"),
        ([pdf, &[1; 32]].concat(), "PDF"),
    ] {
        check_everywhere(&bytes, |report, case| {
            assert!(warnings(report).contains(expected), "{case}: {expected}")
        });
    }
}

#[test]
fn archives_are_opened_only_within_the_limits() {
    let mut report = Report::new(&KnownValues::default());
    report.limit_expansion(100);
    report.add_input("input", ZIP64).unwrap();
    assert!(report.digests().is_empty() && warnings(&report).contains("expands beyond"));
    let nested = |depth: u8| (0..depth).fold(VALUE.as_bytes().to_vec(), |bytes, _| zip_of("inner", &bytes));
    find(nested(6), VALUE);
    assert!(warnings(&parse(nested(7)).unwrap()).contains("more than 6 times"));
    for bytes in [nested(1), tar_of("inner", b"")] {
        let unpacked = archive::UnpackedArchive::new(&bytes, &mut 100, &mut 0);
        assert_eq!(unpacked.gap, Some(gap::SearchGap::TooManyMembers));
    }
}

#[test]
fn names_plans_and_appended_text_are_searched() {
    for bytes in [
        zip_of(VALUE, b""),
        tar_of(VALUE, b""),
        zip_of("tfplan", &[b"\x08\x03\x12\x01\xb8", VALUE.as_bytes()].concat()),
        [zip_of("step.txt", b"Waiting...").as_slice(), VALUE.as_bytes()].concat(),
    ] {
        assert_eq!(warnings(&find(bytes, VALUE).0), "");
    }
}
