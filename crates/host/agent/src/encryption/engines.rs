//! Runs the programs that do the work: `xfs_io` for the ioctls of fscrypt, `clevis` for the disk key, and `mount`.
//!
//! `xfs_io` belongs to xfsprogs, and also works on ext4. Keys reach these programs only on their standard input.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

const SEARCH_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// How long one program may run, in seconds. Clevis would wait for minutes for a Tang server that does not answer.
const TIMEOUT_S: &str = "30";
/// The length of a key's identifier, in hexadecimal digits.
const IDENTIFIER_DIGITS: usize = 32;

/// Runs a program with `input` on its standard input, and returns its standard output. The error has its standard error.
pub(super) fn run(
    program: &str,
    args: &[&str],
    paths: &[&Path],
    input: &[u8],
) -> io::Result<Vec<u8>> {
    let mut child = Command::new("timeout")
        .args([TIMEOUT_S, program])
        .args(args)
        .args(paths)
        .env("PATH", SEARCH_PATH)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;

    // The input is smaller than a pipe's buffer. If the program exits without reading, its own message says why.
    let written = child.stdin.take().map(|mut stdin| stdin.write_all(input));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        let status = output.status;
        return Err(io::Error::other(format!(
            "{program} failed ({status}): {}",
            message.trim()
        )));
    }

    written.transpose()?;
    Ok(output.stdout)
}

fn xfs_io(command: &str, path: &Path, input: &[u8]) -> io::Result<String> {
    let output = run("xfs_io", &["-r", "-c", command], &[path], input)?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

fn identifier_in(output: &str) -> io::Result<String> {
    let is_identifier = |word: &&str| {
        word.len() == IDENTIFIER_DIGITS && word.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    let after_label = output.rsplit_once("identifier").map(|(_, rest)| rest);
    let found = after_label.and_then(|rest| rest.split_whitespace().find(is_identifier));

    found
        .map(str::to_owned)
        .ok_or_else(|| io::Error::other("xfs_io printed no key identifier"))
}

/// Adds a key to the file system that holds `path`, and returns the key's identifier. Can be repeated.
pub(super) fn add_key(path: &Path, key: &[u8]) -> io::Result<String> {
    identifier_in(&xfs_io("add_enckey", path, key)?)
}

/// Removes a key from the kernel's memory.
pub(super) fn remove_key(path: &Path, identifier: &str) -> io::Result<()> {
    xfs_io(&format!("rm_enckey {identifier}"), path, &[]).map(drop)
}

/// Makes the kernel encrypt everything in the empty directory `dir`: contents by AES-256-XTS, and names by AES-256-CTS.
pub(super) fn set_policy(dir: &Path, identifier: &str) -> io::Result<()> {
    xfs_io(&format!("set_encpolicy -v 2 {identifier}"), dir, &[])?;

    // The policy must be on the disk before any file that depends on it.
    dujiang_service::files::sync_dir(dir)?;
    if !is_encrypted(dir)? {
        return Err(io::Error::other(
            "the kernel has not encrypted the directory",
        ));
    }
    Ok(())
}

/// The identifier of the key with which `dir` is encrypted.
pub(super) fn key_of(dir: &Path) -> io::Result<String> {
    identifier_in(&xfs_io("get_encpolicy", dir, &[])?)
}

/// Asks the kernel whether it encrypts the file or directory.
pub(crate) fn is_encrypted(path: &Path) -> io::Result<bool> {
    let status = statx(CWD, path, AtFlags::empty(), StatxFlags::empty())?;
    Ok(status.stx_attributes.contains(StatxAttributes::ENCRYPTED))
}
