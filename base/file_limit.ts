/** The files that no connection may take: those of Raft's log, the agent, backups and outgoing connections. */
const RESERVED_FILES = 512;
const MAX_API_FILES = 4096;
const MAX_PEER_FILES = 512;
const MAX_BRIDGE_FILES = 512;

/** How many files each kind of incoming connection may take. */
export interface FileShares {
  readonly api: number;
  readonly peers: number;
  readonly bridge: number;
  readonly router: number;
}

/** Returns this process's limit of open files. Deno has raised it to the hard limit. */
export function openFileLimit(): number {
  try {
    return Number(
      /^Max open files +(\d+)/m.exec(Deno.readTextFileSync("/proc/self/limits"))
        ?.[1] ?? Infinity,
    );
  } catch {
    return Infinity;
  }
}

/** Divides a limit of open files, so that connections can't take those that the node itself needs. */
export function shareFiles(limit: number): FileShares {
  const free = Math.max(limit - RESERVED_FILES, limit / 2);
  const share = (part: number, max: number): number =>
    Math.min(Math.floor(free * part), max);
  const [api, peers, bridge] = [
    share(1 / 4, MAX_API_FILES),
    share(1 / 8, MAX_PEER_FILES),
    share(1 / 8, MAX_BRIDGE_FILES),
  ];
  return {
    api,
    peers,
    bridge,
    router: Math.floor(free) - api - peers - bridge,
  };
}
