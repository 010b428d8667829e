/**
 * Users, groups and file permissions. Lookups go through the C library, so they include directory services such as
 * LDAP.
 *
 * @module
 */
import { dirname } from "node:path";
import { messageOf } from "../errors.ts";
import { withLibc } from "./libc.ts";

/** Field offsets in `struct passwd` and `struct group`. They are the same on all 64-bit Linux systems. */
const PASSWD = { name: 0, uid: 16, gid: 20, home: 32 } as const;
const GROUP = { name: 0, gid: 16 } as const;
/** `W_OK | X_OK` of access(2). */
const WRITE_AND_ENTER = 0o3;

const SYMBOLS = {
  getpwnam: { parameters: ["buffer"], result: "pointer" },
  getpwuid: { parameters: ["u32"], result: "pointer" },
  getgrnam: { parameters: ["buffer"], result: "pointer" },
  getgrgid: { parameters: ["u32"], result: "pointer" },
  access: { parameters: ["buffer", "i32"], result: "i32" },
} as const;

/** A user of the operating system. */
export interface OsAccount {
  readonly name: string;
  readonly uid: number;
  /** The ID of the user's primary group. */
  readonly gid: number;
  readonly home: string;
}

/** Looks up a user in /etc/passwd or a directory service; null if there is none, or the lookup fails. */
export function findAccount(nameOrUid: string | number): OsAccount | null {
  return withLibc(SYMBOLS, (libc) => {
    const entry = typeof nameOrUid === "string" ? libc.getpwnam(toCString(nameOrUid)) : libc.getpwuid(nameOrUid);
    if (entry === null) return null;

    // The entry is in a static buffer that the next lookup overwrites, so copy its fields now.
    const view = new Deno.UnsafePointerView(entry);
    return {
      name: cStringAt(view, PASSWD.name),
      uid: view.getUint32(PASSWD.uid),
      gid: view.getUint32(PASSWD.gid),
      home: cStringAt(view, PASSWD.home),
    };
  });
}

/** Looks up a gid in /etc/group or a directory service; null if there is no such group, or the lookup fails. */
export function findGroup(name: string): number | null {
  return withLibc(SYMBOLS, (libc) => {
    const entry = libc.getgrnam(toCString(name));
    return entry === null ? null : new Deno.UnsafePointerView(entry).getUint32(GROUP.gid);
  });
}

/** Returns the names of this process's user and group, or their IDs if they have no names. */
export function currentUserAndGroup(): { readonly user: string; readonly group: string } {
  // Deno returns null only on Windows.
  const uid = Deno.uid() ?? 0;
  const gid = Deno.gid() ?? 0;
  const group = withLibc(SYMBOLS, (libc) => {
    const entry = libc.getgrgid(gid);
    return entry === null ? String(gid) : cStringAt(new Deno.UnsafePointerView(entry), GROUP.name);
  });
  return { user: findAccount(uid)?.name ?? String(uid), group };
}

function toCString(text: string): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(`${text}\0`);
}

function cStringAt(view: Deno.UnsafePointerView, offset: number): string {
  const text = view.getPointer(offset);
  return text === null ? "" : Deno.UnsafePointerView.getCString(text);
}

/**
 * Returns whether this process may create and rename files in a directory. It asks the kernel: Deno's `access()` knows
 * neither groups nor read-only mounts.
 */
export function canWriteDirectory(directory: string): boolean {
  const path = toCString(directory);
  return withLibc(SYMBOLS, (libc) => libc.access(path, WRITE_AND_ENTER) === 0);
}

/**
 * Explains how to make a file readable for this process's user and root only.
 *
 * @example Usage
 * ```ts
 * import { explainReadPermission } from "./accounts.ts";
 *
 * const words = explainReadPermission("/etc/hostname");
 * if (!words.includes("chmod 640 /etc/hostname")) throw new Error(words);
 * ```
 */
export function explainReadPermission(path: string): string {
  const { user, group } = currentUserAndGroup();
  const parents: string[] = [];
  for (let directory = dirname(path); directory !== dirname(directory); directory = dirname(directory)) {
    parents.unshift(directory);
  }

  const blocked = parents.find((parent) => !canEnter(parent));
  if (blocked === undefined) return `${user} has no read permission: chown root:${group} ${path} && chmod 640 ${path}`;
  return `${user} cannot access directory ${blocked}: chown root:${group} ${blocked} && chmod 750 ${blocked}, ` +
    "or move the file";
}

/** Returns false only if permission to search a directory is denied. */
function canEnter(directory: string): boolean {
  try {
    Deno.statSync(`${directory}/.`);
    return true;
  } catch (error) {
    return !(error instanceof Deno.errors.PermissionDenied);
  }
}

/** Explains why a file could not be read. */
export function whyUnreadable(path: string, error: unknown): string {
  return error instanceof Deno.errors.PermissionDenied ? explainReadPermission(path) : messageOf(error);
}
