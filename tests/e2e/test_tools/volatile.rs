//! The volatile disk layer loses exactly the data that a real disk may lose. The power loss tests depend on this.

use std::fs::{self, File, OpenOptions};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::surroundings;
use nix::fcntl::{FallocateFlags, fallocate};
use volatile::{Disk, Fate, Image};

/// The environment variable that names the scenario for the child process.
const SCENARIO_VARIABLE: &str = "VOLATILE_DEED";

type Scenario = fn(&Path);

/// Scenarios by name. Each runs in its own process, with the layer preloaded, in an empty directory.
const SCENARIOS: [(&str, Scenario); 11] = [
    ("write", |dir| drop(write_file(dir))),
    ("write, sync", |dir| write_file(dir).sync_all().unwrap()),
    ("write, sync, sync folder", |dir| {
        write_file(dir).sync_data().unwrap();
        sync_dir(dir);
    }),
    ("write, sync folder", |dir| {
        drop(write_file(dir));
        sync_dir(dir);
    }),
    ("sync by another handle", |dir| {
        let _file = write_file(dir);
        File::open(dir.join("file")).unwrap().sync_data().unwrap();
        sync_dir(dir);
    }),
    ("rename", |dir| {
        write_file(dir).sync_all().unwrap();
        sync_dir(dir);
        fs::rename(dir.join("file"), dir.join("renamed")).unwrap();
    }),
    ("rename, sync folder", |dir| {
        write_file(dir).sync_all().unwrap();
        fs::rename(dir.join("file"), dir.join("renamed")).unwrap();
        sync_dir(dir);
    }),
    ("remove", |dir| {
        write_file(dir).sync_all().unwrap();
        sync_dir(dir);
        fs::remove_file(dir.join("file")).unwrap();
    }),
    ("overwrite after sync", |dir| {
        let file = write_file(dir);
        file.sync_all().unwrap();
        sync_dir(dir);
        file.write_all_at(b"NEW", 0).unwrap();
        file.set_len(4).unwrap();
    }),
    ("folders", |dir| {
        fs::create_dir(dir.join("kept")).unwrap();
        sync_dir(dir);
        fs::create_dir(dir.join("kept/lost")).unwrap();
        fs::create_dir(dir.join("gone")).unwrap();
        fs::write(dir.join("gone/file"), "content").unwrap();
        fs::remove_dir_all(dir.join("gone")).unwrap();
    }),
    ("everything", make_every_call),
];

/// Calls `sync_file_range` from Python, because Rust would need unsafe code for it.
const SYNC_FILE_RANGE: &str = "
import ctypes, os, sys
file = os.open(sys.argv[1] + '/file', os.O_CREAT | os.O_WRONLY)
os.write(file, b'old content')
os.fsync(os.open(sys.argv[1], os.O_RDONLY))
all_of_it, wait_before_write_wait_after = ctypes.c_int64(0), 7
if ctypes.CDLL(None).sync_file_range(file, all_of_it, all_of_it, wait_before_write_wait_after) != 0:
    sys.exit('sync_file_range has failed')
";

/// Runs a scenario, and returns the simulated disk and the directory's actual contents. The calling test is restarted in a child
/// process with the library preloaded, where this function runs the scenario and exits.
fn run_scenario(scenario: &str) -> (Disk, Image) {
    if let Ok(scenario) = std::env::var(SCENARIO_VARIABLE) {
        let (_, action) = SCENARIOS.iter().find(|(name, _)| *name == scenario).unwrap();
        action(&PathBuf::from(std::env::var_os(volatile::FOLDER_VARIABLE).unwrap()));
        std::process::exit(0);
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child
        .args(["--exact", std::thread::current().name().expect("a test's thread has its name")])
        .env(SCENARIO_VARIABLE, scenario);
    run_with_layer(child, |_, _| ())
}

/// Runs a command with the layer preloaded, and returns the simulated disk and the directory's actual contents.
fn run_with_layer(mut child: Command, configure: impl Fn(&mut Command, &Path)) -> (Disk, Image) {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path().canonicalize().unwrap();
    let (dir, journal) = (root.join("folder"), root.join("journal"));
    fs::create_dir(&dir).unwrap();
    configure(&mut child, &dir);
    child.env("LD_PRELOAD", surroundings::volatile_layer());
    child.env(volatile::FOLDER_VARIABLE, &dir).env(volatile::JOURNAL_VARIABLE, &journal);
    let output = child.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut disk = Disk::new(&dir, Image::default());
    disk.replay(&fs::read(journal).unwrap());
    (disk, Image::read(&dir).unwrap())
}

fn write_file(dir: &Path) -> File {
    let mut file = File::create_new(dir.join("file")).unwrap();
    file.write_all(b"old content").unwrap();
    file
}

fn sync_dir(dir: &Path) {
    File::open(dir).unwrap().sync_all().unwrap();
}

fn image_after_cut(scenario: &str, fate: Fate) -> Image {
    run_scenario(scenario).0.cut(fate, 0)
}

fn file_after_cut(scenario: &str, fate: Fate) -> Option<String> {
    image_after_cut(scenario, fate).file("file").map(|bytes| String::from_utf8(bytes.to_vec()).unwrap())
}

#[test]
fn unsynced_writes_are_lost() {
    assert_eq!(file_after_cut("write", Fate::Lost), None);
    assert_eq!(file_after_cut("write, sync folder", Fate::Lost).unwrap(), "");
    assert_eq!(file_after_cut("write", Fate::Kept).unwrap(), "old content");
}

#[test]
fn synced_data_is_kept_if_its_directory_entry_was_synced() {
    assert_eq!(file_after_cut("write, sync", Fate::Lost), None, "the name is not durable");
    for scenario in ["write, sync, sync folder", "sync by another handle"] {
        for fate in [Fate::Lost, Fate::Ordered, Fate::Scattered, Fate::Kept] {
            assert_eq!(file_after_cut(scenario, fate).unwrap(), "old content", "{scenario} {fate:?}");
        }
    }
}

#[test]
fn sync_file_range_makes_nothing_durable() {
    let mut python = Command::new(surroundings::python());
    python.args(["-c", SYNC_FILE_RANGE]);
    let (disk, dir) = run_with_layer(python, |python, dir| {
        python.arg(dir);
    });
    assert_eq!(dir.file("file").unwrap(), b"old content");
    assert_eq!(disk.cut(Fate::Lost, 0).file("file").unwrap(), b"");
}

#[test]
fn a_rename_may_be_lost_until_the_directory_is_synced() {
    let names = |scenario, fate| {
        let image = image_after_cut(scenario, fate);
        ["file", "renamed"].map(|name| image.file(name).is_some())
    };
    assert_eq!(names("rename", Fate::Lost), [true, false]);
    assert_eq!(names("rename", Fate::Kept), [false, true]);
    assert_eq!(names("rename, sync folder", Fate::Lost), [false, true]);
    let either: Vec<_> = (0..20).map(|seed| run_scenario("rename").0.cut(Fate::Scattered, seed)).collect();
    assert!(either.iter().all(|image| image.file("file").is_some() != image.file("renamed").is_some()));
    assert!(either.iter().any(|image| image.file("file").is_some()));
    assert!(either.iter().any(|image| image.file("renamed").is_some()));
}

#[test]
fn a_removal_may_be_lost() {
    assert_eq!(file_after_cut("remove", Fate::Lost).unwrap(), "old content");
    assert_eq!(file_after_cut("remove", Fate::Kept), None);
}

#[test]
fn changes_after_a_sync_revert_to_the_synced_content() {
    assert_eq!(file_after_cut("overwrite after sync", Fate::Lost).unwrap(), "old content");
    assert_eq!(file_after_cut("overwrite after sync", Fate::Kept).unwrap(), "NEW ");
}

#[test]
fn a_directory_is_durable_once_its_parent_is_synced() {
    let image = image_after_cut("folders", Fate::Lost);
    assert_eq!(image.differences(&Image::default()), [Path::new("kept")]);
    let image = image_after_cut("folders", Fate::Kept);
    assert_eq!(image.differences(&Image::default()), ["kept", "kept/lost"].map(Path::new));
}

#[test]
fn replaying_the_journal_reproduces_the_directory() {
    for (scenario, _) in SCENARIOS {
        let (disk, dir) = run_scenario(scenario);
        assert_eq!(disk.current().differences(&dir), Vec::<PathBuf>::new(), "{scenario}");
    }
}

/// Makes every intercepted call, in an order that would reveal a wrong offset.
fn make_every_call(dir: &Path) {
    fs::create_dir_all(dir.join("a/b")).unwrap();
    let mut file =
        OpenOptions::new().create(true).truncate(true).write(true).open(dir.join("a/b/c")).unwrap();
    file.write_all(b"0123456789").unwrap();
    file.seek(SeekFrom::Start(2)).unwrap();
    let parts = [std::io::IoSlice::new(b"AB"), std::io::IoSlice::new(b"CDE")];
    assert_eq!(file.write_vectored(&parts).unwrap(), 5);
    file.write_all(b"!").unwrap();
    let mut end = OpenOptions::new().append(true).open(dir.join("a/b/c")).unwrap();
    end.write_all(b"appended").unwrap();
    end.write_all(b"twice").unwrap();
    file.write_all_at(b"far", 100).unwrap();
    file.set_len(101).unwrap();
    fs::rename(dir.join("a/b"), dir.join("moved")).unwrap();
    fs::write(dir.join("moved/d"), "short").unwrap();
    fs::write(dir.join("moved/d"), "x").unwrap();
    fs::rename(dir.join("moved/d"), dir.join("a/e")).unwrap();
    fs::remove_file(dir.join("a/e")).unwrap();
    fs::remove_dir(dir.join("a")).unwrap();
    fs::write(dir.join("inode-used-again"), "new").unwrap();
    fs::copy(dir.join("moved/c"), dir.join("copied")).unwrap();
    let kept = File::create_new(dir.join("allocated")).unwrap();
    for (offset, length) in [(0, 4_096), (10, 100)] {
        fallocate(&kept, FallocateFlags::empty(), offset, length).unwrap();
    }
}
