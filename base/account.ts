/** A user of the operating system. */
export interface OsAccount {
  readonly name: string;
  readonly uid: number;
  /** The ID of the user's primary group. */
  readonly gid: number;
  readonly home: string;
}

const SYMBOLS = {
  getpwnam: { parameters: ["buffer"], result: "pointer" },
  getpwuid: { parameters: ["u32"], result: "pointer" },
  getgrnam: { parameters: ["buffer"], result: "pointer" },
  getgrgid: { parameters: ["u32"], result: "pointer" },
  access: { parameters: ["buffer", "i32"], result: "i32" },
} as const;

type LibcSymbols = Deno.DynamicLibrary<typeof SYMBOLS>["symbols"];

/** Field offsets in `struct passwd` and `struct group`. They are the same on all 64-bit Linux systems. */
const FIELDS = { name: 0, uid: 16, gid: 20, home: 32 } as const;
const GROUP_NUMBER = 16;

function withLibc<T>(run: (call: LibcSymbols) => T): T {
  const library = Deno.dlopen("libc.so.6", SYMBOLS);
  try {
    return run(library.symbols);
  } finally {
    library.close();
  }
}

function textAt(view: Deno.UnsafePointerView, offset: number): string {
  const text = view.getPointer(offset);
  return text === null ? "" : Deno.UnsafePointerView.getCString(text);
}

/**
 * Looks up a user in /etc/passwd or a directory service.
 *
 * @param who The user name or uid.
 * @returns The user; null when there is none.
 */
export function findAccount(who: string | number): OsAccount | null {
  return withLibc((call) => {
    const found = typeof who === "string"
      ? call.getpwnam(new TextEncoder().encode(`${who}\0`))
      : call.getpwuid(who);
    if (found === null) return null;
    const view = new Deno.UnsafePointerView(found);
    return {
      name: textAt(view, FIELDS.name),
      uid: view.getUint32(FIELDS.uid),
      gid: view.getUint32(FIELDS.gid),
      home: textAt(view, FIELDS.home),
    };
  });
}

/**
 * Looks up a group in /etc/group or a directory service.
 *
 * @param name The group name.
 * @returns The gid, or null if there is no such group.
 */
export function findGroup(name: string): number | null {
  return withLibc((call) => {
    const found = call.getgrnam(new TextEncoder().encode(`${name}\0`));
    return found === null
      ? null
      : new Deno.UnsafePointerView(found).getUint32(GROUP_NUMBER);
  });
}

/** Returns the names of this process's user and group, or their IDs if they have no names. */
export function currentUserAndGroup(): {
  readonly user: string;
  readonly group: string;
} {
  const [uid, gid] = [Deno.uid() ?? 0, Deno.gid() ?? 0];
  const group = withLibc((call) => {
    const found = call.getgrgid(gid);
    return found === null
      ? String(gid)
      : textAt(new Deno.UnsafePointerView(found), FIELDS.name);
  });
  return { user: findAccount(uid)?.name ?? String(uid), group };
}

const WRITE_AND_ENTER = 0o3;

/**
 * Returns whether this process may create and rename files in a directory. It asks the kernel: Deno's `access()` knows
 * neither groups nor read-only mounts.
 */
export function canChange(directory: string): boolean {
  const path = new TextEncoder().encode(`${directory}\0`);
  return withLibc((call) => call.access(path, WRITE_AND_ENTER) === 0);
}
