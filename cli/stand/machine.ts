import { join } from "node:path";
import * as v from "valibot";
import { readCommandLine, sendSignal } from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
} from "../../server/schemas/mod.ts";
import type { DemoPostgres } from "../demo/cluster.ts";
import { createDemoNode, type DemoNodeProcess } from "../demo/node.ts";
import { demoProcessesIn, signalAll } from "../demo/processes.ts";
import { createStandClock, type StandClock } from "./clock.ts";
import { createStandDisk, type StandDisk } from "./disk.ts";
import { STAND_PORTS, type StandLayout } from "./layout.ts";
import type { StandNetwork } from "./network.ts";

/** In a user namespace, an agent can't look into processes that have inherited the stand's capabilities. */
const WITHOUT_CAPABILITIES = [
  "setpriv",
  "--inh-caps=-all",
  "--ambient-caps=-all",
];
const VIEW_TIMEOUT_MS = 1000;

/** The processes of a node that can be killed or frozen alone. */
export const MACHINE_PARTS = [
  "agent",
  "postgres",
  "checkpointer",
  "walreceiver",
  "startup",
] as const;

/** A node with its own network, disk and clock. */
export interface StandMachine {
  readonly id: number;
  readonly host: string;
  readonly directory: string;
  readonly node: DemoNodeProcess;
  readonly disk: StandDisk;
  readonly clock: StandClock;
  /** The parts that are frozen alone. */
  readonly frozen: Set<string>;
  /** The program that its next start runs. */
  program: readonly string[];
}

/** What all machines of a stand share. */
export interface MachineSite {
  readonly root: string;
  readonly layout: StandLayout;
  readonly network: StandNetwork;
  readonly postgres: DemoPostgres;
  readonly program: readonly string[];
  /** The shared directory for backups; null for none. */
  readonly backups: string | null;
}

function configOf(
  { root, layout, network, backups, postgres: { account } }: MachineSite,
  { id, host, directory, clock }: StandMachine,
): string {
  const members = layout.raftPorts.map((port, at) =>
    `${at + 1}@${network.hostOf(at + 1)}:${port}`
  );
  return `[node]
id = ${id}
data_dir = ${directory}
[cluster]
name = stand
members = ${members.join(", ")}
secret_file = ${join(root, "secret")}
[raft]
listen = ${host}:${layout.raftPorts[id - 1]}
[api]
listen = ${host}:${STAND_PORTS.api}
[log]
level = ${layout.logLevel}
[postgresql]
bin_dir = ${clock.binDir}
data_dir = ${join(directory, "pg")}
listen = ${host}:${STAND_PORTS.postgres}
${account ? `os_user = ${account.name}` : ""}
on_stop = stop
public_socket = false
[postgresql.parameters]
shared_buffers = 32MB
max_wal_size = 128MB
# A killed server leaves nothing outside its directory.
dynamic_shared_memory_type = sysv
[postgresql.hba]
# Only the stand's own processes are in this network.
stand = host all postgres ${layout.network}.0/24 trust
[router]
read_write = ${host}:${STAND_PORTS.readWrite}
read_only = ${host}:${STAND_PORTS.readOnly}
${
    backups === null
      ? ""
      : `[backup]\ntarget = ${backups}\ntest_interval = 0\nkeep_for = 10min`
  }
`;
}

/** Creates a machine without starting its node. */
export async function createStandMachine(
  site: MachineSite,
  id: number,
): Promise<StandMachine> {
  const { root, network, postgres, program } = site;
  const disk = await createStandDisk(root, id);
  const clock = await createStandClock(root, id, postgres.binDir);
  const directory = join(disk.path, "node");
  const config = join(root, `node${id}.conf`);
  const command = (): string[] => [
    ...network.enter(id),
    ...Deno.uid() === 0 ? [] : WITHOUT_CAPABILITIES,
    ...clock.prefix,
    ...machine.program,
  ];
  const node = createDemoNode({
    id,
    ports: STAND_PORTS,
    root,
    config,
    directory,
    command,
  });
  const machine: StandMachine = {
    id,
    host: network.hostOf(id),
    directory,
    node,
    disk,
    clock,
    frozen: new Set(),
    program,
  };
  await Deno.writeTextFile(config, configOf(site, machine));
  return machine;
}

/** Signals one part of a node. */
export function signalMachinePart(
  { node, directory }: StandMachine,
  part: typeof MACHINE_PARTS[number],
  signal: Deno.Signal,
): void {
  const agent = node.pid();
  if (part === "agent") {
    return agent === null ? undefined : sendSignal(agent, signal);
  }
  signalAll(
    () =>
      demoProcessesIn(directory).filter((pid) =>
        part === "postgres" || readCommandLine(pid)[0]?.includes(part)
      ),
    signal,
  );
}

/** Whether the stand lets a machine work, however slowly. */
export function isMachineWhole({ node, disk, frozen }: StandMachine): boolean {
  return node.condition() === "running" && frozen.size === 0 &&
    (disk.state() === "ok" || disk.state() === "slow");
}

/** The cluster as a node sees it; null if it does not say. */
export async function fetchMachineView(
  { node, frozen }: StandMachine,
): Promise<ClusterJson | null> {
  if (node.condition() !== "running" || frozen.has("agent")) return null;
  try {
    const response = await node.ask("/v1/cluster", {
      signal: AbortSignal.timeout(VIEW_TIMEOUT_MS),
    });
    return v.parse(CLUSTER_RESPONSE, await response.json());
  } catch {
    return null;
  }
}
