import { Buffer } from "node:buffer";
import { existsSync } from "node:fs";
import { getPriority, setPriority } from "node:os";
import { cancelReader } from "../bytes.ts";
import { readCpuGroup, readKernelFile } from "./cgroup.ts";
import { messageOf, nullIfClosed } from "../errors.ts";
import { type WaitLimits, withTimeout } from "../wait.ts";

/** The default nice value. */
const NORMAL_NICE = 0;
const LOWEST_NICE = 19;
/** Field offsets in `struct passwd` and `struct group`. They are the same on all 64-bit Linux systems. */
const FIELDS = { name: 0, uid: 16, gid: 20, home: 32 } as const;
const GROUP_NUMBER = 16;
const WRITE_AND_ENTER = 0o3;
/**
 * The heap settings of a node. V8 reads flags only from the command line.
 *
 * The young generation is 4 MB instead of 16: most objects of a request are dead by then, and each collection, which
 * delays all requests, is shorter. The old generation is first collected at 48 MB: a start then needs no full
 * collection, and a flood can't pile up much garbage.
 */
export const V8_FLAGS = "--v8-flags=--max-semi-space-size=4,--initial-old-space-size=48";

/** A node may have no PATH. */
const SETSID = ["/usr/bin/setsid", "/bin/setsid"].find((path) => existsSync(path)) ?? "setsid";
const READLINK = { readlink: { parameters: ["buffer", "buffer", "u32"], result: "i32" } } as const;

/** Lists the PIDs of all processes. */
export function listPids(): number[] {
  return [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter(Number.isInteger);
}

/** Returns a process's program and arguments, or its title; none if it has exited. */
export function readCommandLine(pid: number): string[] {
  return readKernelFile(`/proc/${pid}/cmdline`)?.split("\0") ?? [];
}

/** A process's working directory; null for one that is gone, a zombie, or somebody else's. */
export function cwdOf(pid: number): string | null {
  // Most processes belong to other users, and an exception for each costs milliseconds in a failover.
  if (!existsSync(`/proc/${pid}/cwd`)) return null;
  try {
    return Deno.readLinkSync(`/proc/${pid}/cwd`);
  } catch {
    return null;
  }
}

/** The other processes that work in a directory. The C library needs one call for each, and throws nothing. */
export function pidsIn(directory: string): number[] {
  const wanted = Buffer.from(directory);
  const found = Buffer.alloc(wanted.length + 1);
  return withLibc(
    READLINK,
    ({ readlink }) =>
      listPids().filter((pid) =>
        pid !== Deno.pid &&
        readlink(Buffer.from(`/proc/${pid}/cwd\0`), found, found.length) === wanted.length &&
        wanted.compare(found, 0, wanted.length) === 0
      ),
  );
}

/** Sends a signal; ignores a process that has exited. */
export function sendSignal(pid: number, name: Deno.Signal): void {
  try {
    Deno.kill(pid, name);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

/** Fields of /proc/PID/stat. */
interface ProcessStat {
  /** The state, such as `T` for stopped and `Z` for a zombie. */
  readonly state: string;
  readonly parent: number;
  /** The PID of the session leader. */
  readonly session: number;
  /** User and system time, in the kernel's ticks. */
  readonly cpuTicks: number;
  /** The nice value of the main thread. */
  readonly nice: number;
  /** The start time in ticks since boot. Together with the PID it identifies the process. */
  readonly startTime: string;
}

/** Parses /proc/PID/stat. */
export function parseProcessStat(text: string): ProcessStat {
  // The command name is in parentheses and may contain any character, so count from the last ")".
  const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
  const number = (at: number): number => Number(fields[at]);
  return {
    state: fields[0] ?? "",
    parent: number(1),
    session: number(3),
    cpuTicks: number(11) + number(12),
    nice: number(16),
    startTime: fields[19] ?? "",
  };
}

/** Reads /proc/PID/stat; null if there is no such process. */
export function readProcessStat(pid: number): ProcessStat | null {
  const text = readKernelFile(`/proc/${pid}/stat`);
  return text === null ? null : parseProcessStat(text);
}

/**
 * Sets the nice value of one thread. Threads that it starts later inherit the value.
 *
 * @param nice From -20 (highest priority) to 19 (lowest).
 * @param threadId The thread; 0 for the calling thread.
 * @returns The error message, or null on success.
 */
export function setNice(nice: number, threadId = 0): string | null {
  try {
    setPriority(threadId, nice);
    return null;
  } catch (error) {
    return messageOf(error);
  }
}

/** Resets the calling thread to normal priority if its priority was raised. */
export function resetPriority(): void {
  if (getPriority(0) < NORMAL_NICE) setNice(NORMAL_NICE);
}

/**
 * The nice value for all that must not delay the calling thread. If that could not raise its priority, the rest steps
 * back instead, but only in a cgroup of its own: there nice values do not count against other programs.
 */
export function normalNice(): number {
  return getPriority(0) >= NORMAL_NICE && readCpuGroup() ? LOWEST_NICE : NORMAL_NICE;
}

/** How long a process has waited for a processor since its start; 0 if that is not known. */
export function readCpuWaitMs(pid: number): number {
  return Number(readKernelFile(`/proc/${pid}/schedstat`)?.split(" ")[1] ?? 0) / 1e6;
}

/** A program and its arguments. */
export interface CommandLine {
  readonly program: string;
  readonly args: readonly string[];
}

/**
 * Builds a command line that runs a program in a session of its own, and without the calling thread's raised priority.
 * Deno's `detached` would copy this whole process first, which holds its thread for 5 to 50 ms. An unprivileged thread
 * cannot raise its priority again after lowering it, so the child lowers its own, with nice(1).
 *
 * The child drops the service's ambient capabilities, unless it `keepsCapabilities`. /proc hides the directory of a
 * process that has them from one that has not, and from access(2), so a running PostgreSQL would pass for a stopped one.
 *
 * @throws {Deno.errors.NotFound} When the program is a path that does not exist.
 */
export function inOwnSession(
  program: string,
  args: readonly string[],
  { keepsCapabilities = false } = {},
): CommandLine {
  if (program.includes("/")) Deno.statSync(program);
  const steps = normalNice() - getPriority(0);
  const lowers = steps > 0 ? ["nice", "-n", String(steps)] : [];
  const hasCapabilities = /^CapAmb:\s*0*[1-9a-f]/m.test(readKernelFile("/proc/thread-self/status") ?? "");
  const drops = hasCapabilities && !keepsCapabilities ? ["setpriv", "--ambient-caps=-all"] : [];
  return { program: SETSID, args: [...lowers, ...drops, program, ...args] };
}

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

/** Opens the C library for the duration of `run`. */
export function withLibc<S extends Deno.ForeignLibraryInterface, T>(
  symbols: S,
  run: (call: Deno.DynamicLibrary<S>["symbols"]) => T,
): T {
  const library = Deno.dlopen("libc.so.6", symbols);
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

/** Looks up a user in /etc/passwd or a directory service; null if there is none. */
export function findAccount(who: string | number): OsAccount | null {
  return withLibc(SYMBOLS, (call) => {
    const found = typeof who === "string" ? call.getpwnam(new TextEncoder().encode(`${who}\0`)) : call.getpwuid(who);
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

/** Looks up a gid in /etc/group or a directory service; null if there is no such group. */
export function findGroup(name: string): number | null {
  return withLibc(SYMBOLS, (call) => {
    const found = call.getgrnam(new TextEncoder().encode(`${name}\0`));
    return found === null ? null : new Deno.UnsafePointerView(found).getUint32(GROUP_NUMBER);
  });
}

/** Returns the names of this process's user and group, or their IDs if they have no names. */
export function currentUserAndGroup(): { readonly user: string; readonly group: string } {
  const [uid, gid] = [Deno.uid() ?? 0, Deno.gid() ?? 0];
  const group = withLibc(SYMBOLS, (call) => {
    const found = call.getgrgid(gid);
    return found === null ? String(gid) : textAt(new Deno.UnsafePointerView(found), FIELDS.name);
  });
  return { user: findAccount(uid)?.name ?? String(uid), group };
}

/**
 * Returns whether this process may create and rename files in a directory. It asks the kernel: Deno's `access()` knows
 * neither groups nor read-only mounts.
 */
export function canChange(directory: string): boolean {
  const path = new TextEncoder().encode(`${directory}\0`);
  return withLibc(SYMBOLS, (call) => call.access(path, WRITE_AND_ENTER) === 0);
}

/**
 * What the program may do. Deno opens /proc only to a program that has all eight permissions without any limit, and a
 * node needs /proc to find and fence PostgreSQL's processes. So none can be narrowed, and the sandbox is that of the
 * systemd unit or the container.
 */
const PERMISSION_FLAGS: readonly string[] = [
  "--allow-read", // The configuration, the data and /proc.
  "--allow-write", // The data, sockets and logs.
  "--allow-net", // Peers, the API, the router and PostgreSQL.
  "--allow-env", // Settings, and the environment of PostgreSQL's programs.
  "--allow-run", // PostgreSQL's programs, the guard, hooks and signals.
  "--allow-ffi", // The C library: the router's sockets, and dropping root.
  "--allow-sys", // The user, network interfaces, free space and priority.
  "--allow-import", // Only for /proc: the program imports nothing from the network.
];

/**
 * The flags of `deno run` for the bundle. It loads no other code, and ignores any deno.json or package.json near it.
 */
export const BUNDLE_FLAGS: readonly string[] = [
  "--no-config",
  "--no-remote",
  "--no-npm",
  "--unstable-no-legacy-abort",
  V8_FLAGS,
  ...PERMISSION_FLAGS,
];

/** Kills a child that leads a session, and its children. */
export function killGroup(child: Deno.ChildProcess): void {
  // The child comes first, because it may be about to make its group.
  for (const kill of [() => child.kill("SIGKILL"), () => Deno.kill(-child.pid, "SIGKILL")]) {
    try {
      kill();
    } catch {
      // It has exited, or belongs to another user.
    }
  }
}

/**
 * Streams a child's output, and buffers the part that `keep` returns. A grandchild, such as a shared ssh connection,
 * may hold the pipe open forever, so the wait for EOF is bounded.
 */
export function followText(
  stream: ReadableStream<Uint8Array>,
  keep: (text: string) => string,
): AsyncDisposable & { text(limits: WaitLimits): Promise<string> } {
  const reader = stream.getReader();
  const decoder = new TextDecoder();
  let text = "";
  const reading = (async () => {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      text = keep(text + decoder.decode(value, { stream: true }));
    }
  })().catch(nullIfClosed);
  return {
    text: (limits) => withTimeout(reading, limits).then(() => text.trim()),
    [Symbol.asyncDispose]: () => cancelReader(reader),
  };
}

/**
 * Returns freed memory to the system. Deno parses the whole program before it runs it, and the C library would keep the
 * 50 MB that this took.
 */
export function releaseFreedMemory(): void {
  withLibc({ malloc_trim: { parameters: ["usize"], result: "i32", optional: true } }, (call) => call.malloc_trim?.(0n));
}
