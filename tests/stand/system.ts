import { ipBytes, isBlockedPort, parseHostPort } from "../../base/mod.ts";
import { findProgram, hasProgram, pathOfProgram, tryTool } from "../kits/programs.ts";

const PROGRAM_TIMEOUT_MS = 600_000;
const O_CLOEXEC = 0o2000000;
/** Names the network namespace that this process has left. */
const OUTER_NETWORK = "PGRAFT_STAND_OUTER_NETWORK";
/** Node 1 has the address .10, as the first node of pg_leader's stand. The bridge has .1. */
export const HOST_OFFSET = 9;
const DEFAULT_NODES = 3;
export const MAX_NODES = 9;
const READ_KEYS = ["N_NODES", "NETWORK", "IPv4_CLUSTER", "ENABLE_LOG"];

const SYMBOLS = {
  open: { parameters: ["buffer", "i32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  read: { parameters: ["i32", "buffer", "usize"], result: "isize" },
  write: { parameters: ["i32", "buffer", "usize"], result: "isize" },
  ioctl: { parameters: ["i32", "u64", "buffer"], result: "i32" },
  execv: { parameters: ["buffer", "buffer"], result: "i32" },
} as const;

const NETWORK_PROGRAMS = { unshare: "util-linux", nsenter: "util-linux", ip: "iproute2", nft: "nftables" };

/** A command that the stand refuses. The message says why. */
export class StandRefusal extends Error {
  override readonly name = "StandRefusal";
}

/** Runs a program and returns its output. Throws if it fails. */
export async function runSystemProgram(name: string, ...args: readonly string[]): Promise<string> {
  const signal = AbortSignal.timeout(PROGRAM_TIMEOUT_MS);
  const { code, stdout, stderr } = await tryTool([pathOfProgram(name) ?? name, ...args], { signal });
  if (code === 0) return stdout;
  throw new Error(`${name} ${args.join(" ")} failed: ${stderr.trim()}`);
}

function cString(text: string): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(`${text}\0`);
}

/** An open file with the system calls that Deno lacks. Each returns -1 if it fails. */
interface DeviceFile extends Disposable {
  ioctl(request: bigint, data: BufferSource): number;
  read(into: Uint8Array<ArrayBuffer>): number;
  write(data: Uint8Array<ArrayBuffer>): number;
}

/** Opens a device or a directory, with the flags of open(2). */
export function openDeviceFile(path: string, flags: number): DeviceFile {
  const library = Deno.dlopen("libc.so.6", SYMBOLS);
  const libc = library.symbols;
  const fd = libc.open(cString(path), flags | O_CLOEXEC);
  if (fd < 0) {
    library.close();
    throw new StandRefusal(`This fault needs ${path}, which can't be opened: check its permissions`);
  }
  return {
    ioctl: (request, data) => libc.ioctl(fd, request, data),
    read: (into) => Number(libc.read(fd, into, BigInt(into.length))),
    write: (data) => Number(libc.write(fd, data, BigInt(data.length))),
    [Symbol.dispose]: () => {
      libc.close(fd);
      library.close();
    },
  };
}

/** Whether {@linkcode enterPrivateNetwork} has moved this process. */
export function hasPrivateNetwork(): boolean {
  const outer = Deno.env.get(OUTER_NETWORK);
  return outer !== undefined && outer !== Deno.readLinkSync("/proc/self/ns/net");
}

/**
 * Replaces this process by a command line in new network, mount and IPC namespaces. So no rule, link or mount touches
 * the machine's own, and the kernel removes them all with the last process.
 */
export async function enterPrivateNetwork(line: readonly string[]): Promise<never> {
  for (const [program, from] of Object.entries(NETWORK_PROGRAMS)) {
    if (!hasProgram(program)) throw new StandRefusal(`The stand needs the program ${program}: install ${from}`);
  }
  const flags = ["--net", "--mount", "--ipc", ...Deno.uid() === 0 ? [] : ["--map-current-user", "--keep-caps"]];
  await runSystemProgram("unshare", ...flags, "true").catch(() => {
    throw new StandRefusal(
      "This user may not create a network namespace: run the stand as root, and in a container with --privileged",
    );
  });
  Deno.env.set(OUTER_NETWORK, await Deno.readLink("/proc/self/ns/net"));
  const words = ["unshare", ...flags, ...line].map(cString);
  const pointers = words.map((word) => Deno.UnsafePointer.value(Deno.UnsafePointer.of(word)));
  Deno.dlopen("libc.so.6", SYMBOLS).symbols.execv(
    cString(findProgram("unshare")),
    new BigUint64Array([...pointers, 0n]),
  );
  // Referring to the arguments here keeps them from being garbage-collected during the call.
  throw new Error(`unshare could not be started with ${words.length} arguments`);
}

/** Each node has its own address, so all use the same ports. */
export const STAND_PORTS = { raft: 7400, api: 8008, postgres: 5432, readWrite: 6432, readOnly: 6433 };

/** Nodes in several zones or sites. */
interface StandSpread {
  readonly kind: "zone" | "site";
  /** The name of each node's zone or site. */
  readonly places: readonly string[];
  readonly witness?: number;
  /** Between two places. */
  readonly roundTripMs: number;
}

/** The values of `--layout`. */
export const STAND_SPREADS = {
  zones: { kind: "zone", places: ["a", "a", "b", "b", "c"], witness: 5, roundTripMs: 2 },
  sites: { kind: "site", places: ["main", "main", "main", "west", "west", "west"], roundTripMs: 40 },
} satisfies Record<string, StandSpread>;

/** The size and addresses of a stand. */
export interface StandLayout {
  /** The first three bytes of all addresses. */
  readonly network: string;
  /** One for each node. */
  readonly raftPorts: readonly number[];
  readonly spread?: StandSpread;
  readonly logLevel: "debug" | "info";
  /** The keys of the file that have no meaning here. */
  readonly ignored: readonly string[];
}

/**
 * Combines `--nodes` and `--layout` with the text of a pg_leader.config, which is read and never run.
 *
 * @throws {StandRefusal} If they contradict each other or themselves.
 */
export function parseStandLayout(nodes: number | null, text: string, spread?: StandSpread): StandLayout {
  const assignments = text.replaceAll("\\\n", "").matchAll(/^[ \t]*(?:export )?(\w+)=(?:"([^"]*)"|'([^']*)'|(\S*))/gm);
  const values = new Map<string, string>();
  for (const [, key = "", ...forms] of assignments) {
    values.set(key, forms.join("").replaceAll(/\$\{?(\w+)\}?/g, (whole, name) => values.get(name) ?? whole));
  }
  const network = values.get("NETWORK") ?? "192.168.10";
  if (ipBytes(`${network}.1`) === null || !/^(?:10|172|192)\./.test(network)) {
    throw new StandRefusal(`NETWORK is ${network}; give three bytes of a private network, such as 192.168.10`);
  }
  const ports = values.get("IPv4_CLUSTER")?.split(",").map((one, at) =>
    raftPortOf(one.trim(), `${network}.${at + 1 + HOST_OFFSET}`)
  );
  const sizes = Object.entries({
    "--nodes": nodes,
    "--layout": spread?.places.length,
    N_NODES: values.get("N_NODES"),
    IPv4_CLUSTER: ports?.length,
  })
    .filter(([, size]) => (size ?? null) !== null);
  const size = Number(sizes[0]?.[1] ?? DEFAULT_NODES);
  if (!Number.isInteger(size) || size < 1 || size > MAX_NODES) {
    throw new StandRefusal(`A stand has 1 to ${MAX_NODES} nodes`);
  }
  if (sizes.some(([, one]) => Number(one) !== size)) {
    throw new StandRefusal(
      `The numbers of nodes differ (${sizes.map((one) => one.join(": ")).join(", ")}); make them equal`,
    );
  }
  return {
    network,
    raftPorts: ports ?? Array(size).fill(STAND_PORTS.raft),
    ...spread && { spread },
    logLevel: /^(?:1|true|on|yes)$/i.test(values.get("ENABLE_LOG") ?? "") ? "debug" : "info",
    ignored: [...values.keys()].filter((key) => !READ_KEYS.includes(key)),
  };
}

function raftPortOf(text: string, host: string): number {
  const address = parseHostPort(text);
  if (address?.host !== host) {
    throw new StandRefusal(`IPv4_CLUSTER has ${text} where NETWORK asks for ${host}:PORT; correct one of them`);
  }
  const { port } = address;
  const isTaken = port !== STAND_PORTS.raft && Object.values(STAND_PORTS).includes(port);
  if (isTaken || isBlockedPort(port)) {
    throw new StandRefusal(`A node can't use the port of ${text} in IPv4_CLUSTER; choose another`);
  }
  return port;
}
