//! The system calls for files and directories.

use super::calls::{Argument, USER};
use super::descriptors::{self, Object, Open};
use super::drive::{self, Drive, Place};
use super::file::BLOCK;
use super::{Process, Result, xfs};
use libc::AT_FDCWD;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// A directory, and a path below it.
type Path<'a> = (Place, &'a str);

fn place(descriptor: Argument) -> Result<Place> {
    Ok(descriptors::file(descriptor.int())?.place)
}

fn at<'a>(directory: i32, path: Argument) -> Result<Path<'a>> {
    let path = path.path()?;
    if directory != AT_FDCWD && !path.starts_with('/') {
        return Ok((descriptors::file(directory)?.place, path));
    }
    let path = path.trim_matches('/');
    let (drive, rest) = path.split_once('/').unwrap_or((path, ""));
    match xfs::system_drive(drive) {
        Some(system) => Ok((drive::root(system)?, path)),
        None => Ok((drive::root(drive)?, rest)),
    }
}

pub(crate) fn simulate(number: i64, [a, b, c, d, e, f]: [Argument; 6]) -> Result {
    match number {
        libc::SYS_open => return open(at(AT_FDCWD, a)?, b.int()),
        libc::SYS_openat => return open(at(a.int(), b)?, c.int()),
        libc::SYS_openat2 => return open(at(a.int(), b)?, c.read().ok_or(libc::EFAULT)?),
        libc::SYS_pread64 => return read(place(a)?, b.items_mut(c.size()), d.size()),
        libc::SYS_preadv2 if f.int() == libc::RWF_NOWAIT => {
            return place(a)?.read_cached(b.first_buffer_mut(), d.size());
        }
        libc::SYS_pwrite64 => return write(a, b.bytes(c.size()), d.size(), false),
        libc::SYS_pwritev2 => return write(a, b.first_buffer(), d.size(), f.int() & libc::RWF_DSYNC != 0),
        libc::SYS_read => {
            let count = read(place(a)?, b.items_mut(c.size()), seek(a, 0, libc::SEEK_CUR)? as usize)?;
            return seek(a, count, libc::SEEK_CUR).and(Ok(count));
        }
        libc::SYS_write => {
            let appends = descriptors::file(a.int())?.flags & libc::O_APPEND != 0;
            let position = seek(a, 0, if appends { libc::SEEK_END } else { libc::SEEK_CUR })?;
            let count = write(a, b.bytes(c.size()), position as usize, false)?;
            return seek(a, count, libc::SEEK_CUR).and(Ok(count));
        }
        libc::SYS_lseek => return seek(a, b.size() as i64, c.int()),
        libc::SYS_getdents64 => return list(a, b.items_mut(c.size())),
        libc::SYS_fsync | libc::SYS_fdatasync => sync(place(a)?, false)?,
        libc::SYS_syncfs => sync(place(a)?, true)?,
        libc::SYS_fallocate if b.int() != 0 => return Err(libc::EOPNOTSUPP),
        libc::SYS_fallocate => allocate(place(a)?, c.size()..c.size() + d.size())?,
        libc::SYS_ftruncate => truncate(place(a)?, b.size())?,
        libc::SYS_flock => descriptors::lock(a.int(), b.int())?,
        libc::SYS_mkdir => create_directory(at(AT_FDCWD, a)?)?,
        libc::SYS_mkdirat => create_directory(at(a.int(), b)?)?,
        libc::SYS_unlink | libc::SYS_rmdir => remove(at(AT_FDCWD, a)?, number == libc::SYS_rmdir)?,
        libc::SYS_unlinkat => remove(at(a.int(), b)?, c.int() == libc::AT_REMOVEDIR)?,
        libc::SYS_rename => link(at(AT_FDCWD, a)?, at(AT_FDCWD, b)?, true)?,
        libc::SYS_renameat | libc::SYS_linkat => link(at(a.int(), b)?, at(c.int(), d)?, number == libc::SYS_renameat)?,
        libc::SYS_fstat => inspect((place(a)?, ""))?.fill_stat(b.output()),
        libc::SYS_stat | libc::SYS_lstat => inspect(at(AT_FDCWD, a)?)?.fill_stat(b.output()),
        libc::SYS_newfstatat => inspect(at(a.int(), b)?)?.fill_stat(c.output()),
        libc::SYS_statx => inspect(at(a.int(), b)?)?.fill_statx(e.output()),
        libc::SYS_statfs => space(at(AT_FDCWD, a)?.0, b.output())?,
        libc::SYS_fstatfs => space(place(a)?, b.output())?,
        libc::SYS_access | libc::SYS_chmod => _ = inspect(at(AT_FDCWD, a)?)?,
        libc::SYS_faccessat | libc::SYS_faccessat2 => _ = inspect(at(a.int(), b)?)?,
        libc::SYS_ioctl => xfs::ioctl(place(a).or(Err(libc::ENOTTY))?, b.int() as u32, c)?,
        libc::SYS_readlink if a.path()?.starts_with("/sys/dev/block/") => {
            b.items_mut(xfs::DEVICE.len()).copy_from_slice(xfs::DEVICE.as_bytes());
            return Ok(xfs::DEVICE.len() as i64);
        }
        libc::SYS_readlink => return inspect(at(AT_FDCWD, a)?).and(Err(libc::EINVAL)),
        libc::SYS_readlinkat => return inspect(at(a.int(), b)?).and(Err(libc::EINVAL)),
        libc::SYS_getxattr => return Err(libc::ENODATA),
        libc::SYS_setxattr | libc::SYS_removexattr => {}
        libc::SYS_fadvise64 | libc::SYS_fchmod | libc::SYS_fchown | libc::SYS_utimensat => {}
        _ => panic!("system call {number} is not simulated"),
    }
    Ok(0)
}

fn open((from, path): Path, flags: i32) -> Result {
    let has = |flag| flags & flag != 0;
    let open = |drive: &mut Drive| {
        let inode = match drive.find(from.inode, path) {
            found if has(libc::O_CREAT) && (has(libc::O_EXCL) || found.is_err()) => {
                drive.create(from.inode, path, false)?
            }
            found => found?,
        };
        let found = drive.inode(inode);
        if has(libc::O_DIRECTORY) && !found.is_directory {
            return Err(libc::ENOTDIR);
        }
        found.opens += 1;
        if has(libc::O_TRUNC) && found.file.length() > 0 {
            found.file.resize(0);
        }
        Ok(Place { inode, ..from })
    };
    let place = if has(libc::O_CREAT) { from.change(open)? } else { from.access(open)? };
    let open = Open { place, flags, position: 0.into(), listed: Default::default(), has_lock: false.into() };
    Ok(descriptors::insert(Object::File(Rc::new(open))))
}

fn read(file: Place, buffer: &mut [u8], position: usize) -> Result {
    file.delay();
    file.access(|drive| Ok(drive.inode(file.inode).file.read(position, buffer) as i64))
}

fn write(descriptor: Argument, bytes: &[u8], position: usize, is_durable: bool) -> Result {
    let file = place(descriptor)?;
    let is_direct = descriptors::file(descriptor.int())?.flags & libc::O_DIRECT != 0;
    file.change(|drive| {
        drive.allocate(file.inode, position..position + bytes.len())?;
        drive.inode(file.inode).file.write(position, bytes, is_direct);
        Ok(())
    })?;
    if is_durable {
        file.change(|drive| {
            drive.inode(file.inode).file.sync(position..position + bytes.len());
            Ok(())
        })?;
    }
    Ok(bytes.len() as i64)
}

fn seek(descriptor: Argument, distance: i64, origin: i32) -> Result {
    let from = match origin {
        libc::SEEK_SET => 0,
        libc::SEEK_CUR => descriptors::file(descriptor.int())?.position.get(),
        libc::SEEK_END => inspect((place(descriptor)?, ""))?.length,
        _ => return Err(libc::EINVAL),
    };
    let open = descriptors::file(descriptor.int())?;
    open.position.set(from.checked_add_signed(distance as isize).ok_or(libc::EINVAL)?);
    open.listed.take();
    Ok(open.position.get() as i64)
}

/// Fills the buffer with `linux_dirent64` records.
fn list(descriptor: Argument, buffer: &mut [u8]) -> Result {
    const HEADER_BYTES: usize = 19;
    place(descriptor)?.access(|drive| {
        let open = descriptors::file(descriptor.int())?;
        let mut listed = open.listed.borrow_mut();
        let mut filled = 0;
        while let Some((name, inode)) = drive.next_entry(open.place.inode, &listed) {
            let length = (HEADER_BYTES + name.len() + 1).next_multiple_of(8);
            let Some(record) = buffer.get_mut(filled..filled + length) else { break };
            record.fill(0);
            record[..8].copy_from_slice(&inode.to_ne_bytes());
            record[16..18].copy_from_slice(&(length as u16).to_ne_bytes());
            record[18] = if drive.inode(inode).is_directory { libc::DT_DIR } else { libc::DT_REG };
            record[HEADER_BYTES..][..name.len()].copy_from_slice(name.as_bytes());
            filled += length;
            *listed = name;
        }
        Ok(filled as i64)
    })
}

fn sync(place: Place, is_whole_drive: bool) -> Result<()> {
    place.change(|drive| {
        if is_whole_drive {
            drive.sync_all();
        } else if drive.inode(place.inode).is_directory {
            drive.sync_directory(place.inode);
        } else {
            if drive.is_xfs {
                xfs::sync_others(drive, place.inode);
            }
            drive.inode(place.inode).file.sync(0..usize::MAX);
        }
        Ok(())
    })
}

fn allocate(file: Place, range: Range<usize>) -> Result<()> {
    file.change(|drive| drive.allocate(file.inode, range))
}

fn truncate(file: Place, length: usize) -> Result<()> {
    file.change(|drive| {
        drive.inode(file.inode).file.resize(length);
        Ok(())
    })
}

fn create_directory((from, path): Path) -> Result<()> {
    from.change(|drive| drive.create(from.inode, path, true)).map(drop)
}

fn remove((from, path): Path, is_directory: bool) -> Result<()> {
    from.change(|drive| {
        let inode = drive.find(from.inode, path)?;
        if drive.inode(inode).is_directory != is_directory {
            return Err(if is_directory { libc::ENOTDIR } else { libc::EISDIR });
        }
        if drive.next_entry(inode, "").is_some() {
            return Err(libc::ENOTEMPTY);
        }
        drive.edit(vec![(drive.name(from.inode, path)?, None)]);
        Ok(())
    })
}

fn link((from, old): Path, (to, new): Path, is_rename: bool) -> Result<()> {
    if (from.drive, from.mount) != (to.drive, to.mount) {
        return Err(libc::EXDEV);
    }
    from.change(|drive| {
        let inode = drive.find(from.inode, old)?;
        match drive.find(to.inode, new) {
            Ok(_) if !is_rename => return Err(libc::EEXIST),
            Ok(replaced) if replaced == inode => return Ok(()),
            Ok(replaced) if drive.next_entry(replaced, "").is_some() => return Err(libc::ENOTEMPTY),
            _ => {}
        }
        let mut edit = vec![(drive.name(to.inode, new)?, Some(inode))];
        if is_rename {
            edit.push((drive.name(from.inode, old)?, None));
        }
        drive.edit(edit);
        Ok(())
    })
}

fn space(place: Place, output: &mut libc::statfs) -> Result<()> {
    place.access(|drive| {
        output.f_type = libc::XFS_SUPER_MAGIC;
        output.f_bsize = BLOCK as i64;
        output.f_frsize = BLOCK as i64;
        output.f_blocks = (drive.capacity / BLOCK) as u64;
        output.f_bfree = (drive.free_bytes() / BLOCK) as u64;
        output.f_bavail = output.f_bfree;
        Ok(())
    })
}

struct Status {
    is_xfs: bool,
    device: u32,
    inode: usize,
    mode: u32,
    links: usize,
    length: usize,
    sectors: usize,
    changed_at: Duration,
}

fn inspect((from, path): Path) -> Result<Status> {
    from.access(|drive| {
        let inode = drive.find(from.inode, path)?;
        let is_xfs = drive.is_xfs;
        let found = drive.inode(inode);
        Ok(Status {
            is_xfs,
            // The processes share their statics, in which a killed one may have left its files' identities.
            device: (Process::current().0 << 8 | from.drive) as u32,
            inode,
            mode: if found.is_directory { libc::S_IFDIR | 0o700 } else { libc::S_IFREG | 0o600 },
            links: found.links,
            length: found.file.length(),
            sectors: found.file.allocated() / 512,
            changed_at: found.changed_at,
        })
    })
}

impl Status {
    fn fill_stat(&self, output: &mut libc::stat) {
        output.st_dev = libc::makedev(0, self.device);
        output.st_ino = self.inode as u64;
        output.st_mode = self.mode;
        output.st_nlink = self.links as u64;
        output.st_uid = USER;
        output.st_size = self.length as i64;
        output.st_blksize = BLOCK as i64;
        output.st_blocks = self.sectors as i64;
        output.st_ctime = self.changed_at.as_secs() as i64;
        output.st_ctime_nsec = self.changed_at.subsec_nanos().into();
        output.st_mtime = output.st_ctime;
        output.st_mtime_nsec = output.st_ctime_nsec;
    }

    fn fill_statx(&self, output: &mut libc::statx) {
        output.stx_mask = libc::STATX_BASIC_STATS;
        if self.is_xfs {
            output.stx_mask |= libc::STATX_MNT_ID;
            output.stx_mnt_id = xfs::MOUNT_ID;
        }
        output.stx_dev_minor = self.device;
        output.stx_ino = self.inode as u64;
        output.stx_mode = self.mode as u16;
        output.stx_nlink = self.links as u32;
        output.stx_uid = USER;
        output.stx_size = self.length as u64;
        output.stx_blksize = BLOCK as u32;
        output.stx_blocks = self.sectors as u64;
        output.stx_ctime.tv_sec = self.changed_at.as_secs() as i64;
        output.stx_ctime.tv_nsec = self.changed_at.subsec_nanos();
        output.stx_mtime = output.stx_ctime;
    }
}
