//! Directory operations, and the checks on opened files.

use crate::support::{create_file, descriptors_below, filled, name, open_at, open_file, options, run, temp_dir};
use rustix::io::Errno;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use strandline_disk::host::{Backend, DiskOptions, LOCK_NAME, RootReader};
use strandline_disk::real::RealDisk;
use strandline_disk::{Access, BLOCK, Disk, EntryKind, OpenFile, Operation, Position, Wait, transfer};
use strandline_testkit::child::NOBODY;
use strandline_testkit::is_root;
use strandline_testkit::mounted::Mounted;

#[test]
fn links_and_other_kinds_are_not_opened() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let outside = crate::support::temp_dir();
    fs::write(outside.path().join("canary"), "alive").expect("written");
    symlink(outside.path().join("canary"), dir.path().join("link")).expect("linked");
    symlink(outside.path(), dir.path().join("dirlink")).expect("linked");
    fs::write(dir.path().join("one"), "x").expect("written");
    fs::hard_link(dir.path().join("one"), dir.path().join("two")).expect("linked");
    fs::create_dir(dir.path().join("dir")).expect("created");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        dir.path().join("pipe"),
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR,
        0,
    )
    .expect("created");
    let root = disk.root();
    let errno = |text| open_file(&disk, &root, text).expect_err("refused").errno;
    assert_eq!(errno("link"), Errno::LOOP);
    assert_eq!(errno("two"), Errno::MLINK);
    assert_eq!(errno("dir"), Errno::ISDIR);
    assert_eq!(errno("absent"), Errno::NOENT);
    assert!([Errno::PERM, Errno::INVAL].contains(&errno("pipe")));
    let error = run(&disk, transfer::open_directory(&disk, &root, &name("dirlink"))).expect_err("refused");
    assert!([Errno::LOOP, Errno::NOTDIR].contains(&error.errno), "{error}");
    assert_eq!(&*error.path, "dirlink");
    let error = run(&disk, transfer::open_directory(&disk, &root, &name("one"))).expect_err("refused");
    assert_eq!(error.errno, Errno::NOTDIR);
    assert_eq!(create_file(&disk, &root, "one").expect_err("it exists").errno, Errno::EXIST);
    // Unlinking a symlink leaves its target alone.
    run(&disk, transfer::unlink(&disk, &root, &name("link"))).expect("unlinked");
    assert_eq!(fs::read_to_string(outside.path().join("canary")).expect("it exists"), "alive");
    disk.turn(Wait::No).expect("a turn");
    for refused in ["one", "pipe"] {
        assert_eq!(descriptors_below(&dir.path().join(refused)), 0, "what is refused is closed");
    }
}

#[test]
fn a_world_writable_file_is_rejected() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    drop(create_file(&disk, &disk.root(), "open").expect("created"));
    let path = dir.path().join("open");
    assert_eq!(fs::metadata(&path).expect("it exists").permissions().mode() & 0o777, 0o600);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).expect("set");
    let error = open_file(&disk, &disk.root(), "open").expect_err("refused");
    assert!(error.errno == Errno::PERM && error.remedy().contains("chmod o-w"), "{error}");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o664)).expect("set");
    open_file(&disk, &disk.root(), "open").expect("a group-writable file is accepted");
}

#[test]
fn a_world_writable_or_foreign_directory_is_rejected() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let enter = || run(&disk, transfer::open_directory(&disk, &disk.root(), &name("a")));
    run(&disk, transfer::create_directory(&disk, &disk.root(), &name("a"))).expect("created");
    let path = dir.path().join("a");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).expect("set");
    let error = enter().expect_err("refused");
    assert!(error.errno == Errno::PERM && error.remedy().contains("chmod o-w"), "{error}");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o770)).expect("set");
    enter().expect("its group is trusted");
    if is_root("give a directory away") {
        std::os::unix::fs::chown(&path, Some(NOBODY), None).expect("chowned");
        assert_eq!(enter().expect_err("refused").errno, Errno::PERM);
    }
}

#[test]
fn a_file_of_another_user_is_rejected() {
    if !is_root("give a file away") {
        return;
    }
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    fs::write(dir.path().join("theirs"), "x").expect("written");
    std::os::unix::fs::chown(dir.path().join("theirs"), Some(NOBODY), None).expect("chowned");
    assert_eq!(open_file(&disk, &disk.root(), "theirs").expect_err("refused").errno, Errno::PERM);
}

#[test]
fn another_mount_is_not_entered() {
    let Some(mounted) = Mounted::in_memory(1) else { return };
    let mount_point = mounted.at("");
    let disk = open_at(mount_point.parent().expect("a parent"), &options());
    let error = run(&disk, transfer::open_directory(&disk, &disk.root(), &name("mounted"))).expect_err("refused");
    assert_eq!(error.errno, Errno::XDEV);
}

#[test]
fn file_and_directory_operations_take_effect() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let root = disk.root();
    run(&disk, transfer::create_directory(&disk, &root, &name("a"))).expect("created");
    run(&disk, transfer::sync_directory(&disk, &root)).expect("synced");
    let directory = run(&disk, transfer::open_directory(&disk, &root, &name("a"))).expect("opened");
    let file = create_file(&disk, &directory, "x").expect("created");
    assert_eq!(&**file.path(), "a/x");
    run(&disk, transfer::allocate(&disk, &file, 64 * BLOCK as u64)).expect("allocated");
    let metadata = fs::metadata(dir.path().join("a/x")).expect("it exists");
    assert_eq!(metadata.len(), 64 * BLOCK as u64);
    assert_eq!(metadata.permissions().mode() & 0o7777, 0o600);
    assert!(metadata.blocks() * 512 >= metadata.len());
    let mode = fs::metadata(dir.path().join("a")).expect("it exists").permissions().mode();
    assert_eq!(mode & 0o7777, 0o700);
    run(&disk, transfer::truncate(&disk, &file, BLOCK as u64)).expect("truncated");
    assert_eq!(open_file(&disk, &directory, "x").expect("opened").length(), BLOCK as u64);
    run(&disk, transfer::rename(&disk, &directory, &name("x"), &name("y"))).expect("renamed");
    let moved = Operation::Rename { from: directory, from_name: name("y"), to: root.clone(), to_name: name("z") };
    run(&disk, disk.start(moved)).result.expect("moved up");
    let listed: Vec<_> = disk.list(&root).expect("listed").into_iter().map(|entry| (entry.name, entry.kind)).collect();
    let expected = [("a", EntryKind::Directory), (LOCK_NAME, EntryKind::File), ("z", EntryKind::File)];
    assert_eq!(listed, expected.map(|(name, kind)| (name.into(), kind)));
    let remove = |text| Operation::RemoveDirectory { directory: root.clone(), name: name(text) };
    let error = run(&disk, disk.start(remove("z"))).result.expect_err("no directory");
    assert_eq!(error.errno, Errno::NOTDIR);
    run(&disk, disk.start(remove("a"))).result.expect("removed");
    run(&disk, transfer::unlink(&disk, &root, &name("z"))).expect("unlinked");
    assert_eq!(disk.in_flight(), 0);
}

#[test]
fn a_file_that_is_linked_keeps_its_bytes_and_is_only_read_from_then_on() {
    let dir = temp_dir();
    for backend in [Backend::Auto, Backend::Posix] {
        let disk = RealDisk::open(dir.path(), &DiskOptions { backend, ..options() }).expect("a disk");
        let root = disk.root();
        let file = create_file(&disk, &root, "f").expect("created");
        run(&disk, transfer::write(&disk, &file, filled(&disk, BLOCK, 7), Position(0), true)).1.expect("written");
        let link = |to: &str| run(&disk, transfer::link(&disk, (&root, &name("f")), (&root, &name(to))));
        link("g").expect("linked");
        assert_eq!(link("g").expect_err("nothing is replaced").errno, Errno::EXIST);
        assert_eq!(open_file(&disk, &root, "f").expect_err("it could be written").errno, Errno::MLINK);
        let second = name("g");
        let linked = run(&disk, transfer::open(&disk, &root, &second, OpenFile::ToRead, Access::Auto));
        let linked = linked.expect("to be read");
        let (read, got) = run(&disk, transfer::read(&disk, &linked, filled(&disk, BLOCK, 0), Position(0)));
        assert_eq!((got, read[0], read[BLOCK - 1]), (Ok(BLOCK), 7, filled(&disk, BLOCK, 7)[BLOCK - 1]));
        let written = run(&disk, transfer::write(&disk, &linked, read, Position(0), false)).1;
        assert_eq!(written.expect_err("it was opened to be read").errno, Errno::ROFS);
        for gone in ["f", "g"] {
            run(&disk, transfer::unlink(&disk, &root, &name(gone))).expect("unlinked");
        }
    }
}

#[test]
fn files_beyond_the_rings_table_work_and_closed_ones_leave_nothing_open() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &DiskOptions { files_max: 4, ..options() });
    let root = disk.root();
    for round in 0..3 {
        let open = descriptors_below(dir.path());
        let files: Vec<_> =
            (0..10).map(|index| create_file(&disk, &root, &format!("{round}-{index}")).expect("created")).collect();
        for (index, file) in files.iter().enumerate() {
            let buffer = filled(&disk, BLOCK, index as u8);
            let (_, result) = run(&disk, transfer::write(&disk, file, buffer, Position(0), true));
            result.expect("written");
        }
        for (index, file) in files.iter().enumerate() {
            let read = disk.pool().take(BLOCK).expect("free space");
            let (read, result) = run(&disk, transfer::read(&disk, file, read, Position(0)));
            assert_eq!(result.expect("read"), BLOCK);
            assert_eq!(read[..], filled(&disk, BLOCK, index as u8)[..]);
        }
        drop(files);
        disk.turn(Wait::No).expect("a turn");
        assert_eq!(descriptors_below(dir.path()), open);
    }
}

#[test]
fn the_root_reader_sees_entries_and_follows_no_symlinks() {
    let outside = temp_dir();
    fs::create_dir(outside.path().join("tree")).expect("created");
    fs::write(outside.path().join("tree/canary"), "alive").expect("written");
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    fs::create_dir(dir.path().join("d")).expect("created");
    fs::write(dir.path().join("d/short"), "abc").expect("written");
    fs::hard_link(dir.path().join("d/short"), dir.path().join("d/second")).expect("linked");
    symlink(outside.path().join("tree"), dir.path().join("link")).expect("linked");
    symlink(outside.path().join("tree/canary"), dir.path().join("d/link")).expect("linked");
    let reader = RootReader::new(disk.lock());
    let entries = reader.entries().expect("listed");
    let kinds: Vec<_> = entries.iter().map(|(name, stat)| (name.to_str().expect("text"), stat.kind)).collect();
    assert_eq!(kinds, [("d", EntryKind::Directory), ("link", EntryKind::Symlink), (LOCK_NAME, EntryKind::File)]);
    let path = |text: &'static str| text.split('/').map(std::ffi::OsStr::new).collect::<Vec<_>>();
    let meta = fs::metadata(dir.path().join("d")).expect("it exists");
    let ctime_ms = meta.ctime() as u64 * 1_000 + meta.ctime_nsec() as u64 / 1_000_000;
    assert_eq!(reader.stat(&path("d")).expect("it exists").ctime_ms, ctime_ms);
    assert_eq!(disk.stat(&disk.root(), &name("d")).expect("it exists"), reader.stat(&path("d")).expect("it exists"));
    assert_eq!(disk.stat(&disk.root(), &name("link")).expect("it exists").kind, EntryKind::Symlink);
    assert_eq!(disk.stat(&disk.root(), &name("absent")).expect_err("absent").errno, Errno::NOENT);
    for name in ["d/short", "d/second"] {
        let block = reader.first_block(&path(name)).expect("read, whatever other names it has");
        assert!(block.starts_with(b"abc") && block[3..].iter().all(|byte| *byte == 0));
    }
    let refused = |text| reader.first_block(&path(text)).expect_err("refused").errno;
    for link in ["d/link", "link/canary"] {
        assert_eq!(refused(link), Errno::LOOP, "{link}");
    }
    assert!(reader.list(&path("link")).is_err());
    assert!(reader.list(&path("..")).is_err() && reader.stat(&path("../x")).is_err());
}
