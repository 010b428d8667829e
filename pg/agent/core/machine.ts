/**
 * The agent's access to its machine, as an interface that the simulator can replace.
 *
 * @module
 */
import { join } from "node:path";
import {
  connectTo,
  type HostPort,
  nullIfClosed,
  PEER_ADDRESSES,
  type PortState,
  probePort,
  readCpuWaitMs,
  readTextFileIfExists,
  writePrivateFile,
} from "../../../base/mod.ts";

/** What an agent needs of its machine: a directory of JSON files, and two ways to reach another member's port. */
export interface AgentHost {
  /** How long the agent has waited for the CPU since its start. */
  cpuWaitMs(): number;
  /** Creates the agent's directory if it is missing. The file names below are relative to it. */
  makeDirectory(): Promise<void>;
  /** Parses a file, without validating it against `T`. Returns null if it is missing, and rejects invalid JSON. */
  load<T>(name: string): Promise<T | null>;
  /** Replaces a file atomically, with fsync. */
  save(name: string, value: unknown): Promise<void>;
  /** Writes a file without fsync, so a crash may leave it truncated. */
  saveUnsynced(name: string, value: unknown): Promise<void>;
  /** The last known IP addresses of a host name. */
  addressesOf(host: string): readonly string[];
  /** Tells whether a port accepts or refuses connections. */
  probePort(address: HostPort, signal: AbortSignal): Promise<PortState>;
  /** Resolves once the postmaster at an address has shown that it is alive. */
  ping(address: HostPort, signal: AbortSignal): Promise<void>;
}

/** This machine, with the agent's files in `directory`. */
export function localMachine(directory: string): AgentHost {
  return {
    makeDirectory: () => Deno.mkdir(directory, { recursive: true, mode: 0o700 }),
    async load<T>(name: string): Promise<T | null> {
      const text = await readTextFileIfExists(join(directory, name));
      return text === null ? null : JSON.parse(text);
    },
    save: (name, value) => writePrivateFile(join(directory, name), `${JSON.stringify(value)}\n`),
    saveUnsynced: (name, value) => Deno.writeTextFile(join(directory, name), JSON.stringify(value), { mode: 0o600 }),
    addressesOf: (host) => PEER_ADDRESSES.lastKnown(host),
    probePort,
    cpuWaitMs: () => readCpuWaitMs(Deno.pid),
    // The kernel accepts a connection even for a frozen postmaster. So this sends an end of file and waits for the
    // other side to close, which only a live server does. PostgreSQL does not log such an empty connection.
    async ping(address, signal): Promise<void> {
      const connection = await connectTo(address, signal);
      await connection.closeWrite().catch(nullIfClosed);
      await connection.readable.pipeTo(new WritableStream(), { signal });
    },
  };
}
