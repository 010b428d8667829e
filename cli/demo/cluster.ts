import { join } from "node:path";
import { reserveDemoPorts } from "./ports.ts";
import {
  type OsAccount,
  pause,
  pollUntil,
  present,
  systemClock,
} from "../../base/mod.ts";
import { chownToAccount } from "../../server/os_user/mod.ts";
import { type DemoTarget, openDemoConnection } from "./connection.ts";
import {
  createDemoNode,
  type DemoNodePorts,
  type DemoNodeProcess,
  PORTS_PER_NODE,
} from "./node.ts";
import { type DemoClusterStatus, fetchDemoStatus } from "./view.ts";
import { DEMO_TABLE } from "./writer.ts";

/** The number of nodes in the demo cluster. */
const DEMO_NODE_COUNT = 3;
/** The role that clients of the demo connect as. */
const DEMO_ROLE = "demo";

const CLUSTER_NAME = "demo";
const PASSWORD_BYTES = 12;
const SECRET_BYTES = 32;
const TOKEN_BYTES = 16;
const POLL_MS = 25;
const SETUP_TIMEOUT_MS = 10_000;
const SETUP_TRIES = 5;
const SETUP_PAUSE_MS = 500;
const LOG_LINES = 12;

/** The PostgreSQL that the nodes run. */
export interface DemoPostgres {
  readonly binDir: string;
  /** The user that the nodes run as if root starts them; null for the current user. */
  readonly account: OsAccount | null;
}

/** The nodes of a demo. */
export interface DemoCluster {
  readonly nodes: readonly DemoNodeProcess[];
  /** Where clients connect. */
  readonly targets: readonly DemoTarget[];
  /** The password of {@linkcode DEMO_ROLE}, made for this demo. */
  readonly password: string;
  /** The address of the page, with a token. */
  readonly pageUrl: string;
}

/** Thrown when a step of the demo fails or times out. */
export class DemoFailure extends Error {
  override readonly name = "DemoFailure";
}

function hexOf(bytes: number): string {
  return crypto.getRandomValues(new Uint8Array(bytes)).toHex();
}

async function writeSecret(
  path: string,
  bytes: number,
  { account }: DemoPostgres,
): Promise<string> {
  const secret = hexOf(bytes);
  await Deno.writeTextFile(path, secret, { mode: 0o600 });
  if (account !== null) chownToAccount(path, account);
  return secret;
}

function portsOf(all: readonly number[], at: number): DemoNodePorts {
  const [raft = 0, api = 0, postgres = 0, readWrite = 0, readOnly = 0] = all
    .slice(at * PORTS_PER_NODE, (at + 1) * PORTS_PER_NODE);
  return { raft, api, postgres, readWrite, readOnly };
}

function configOf(
  { root, id, ports, members, programs }: {
    readonly root: string;
    readonly id: number;
    readonly ports: DemoNodePorts;
    readonly members: string;
    readonly programs: DemoPostgres;
  },
): string {
  const { binDir, account } = programs;
  return [
    "[node]",
    `id = ${id}`,
    `data_dir = ${join(root, `node${id}`)}`,
    "[cluster]",
    `name = ${CLUSTER_NAME}`,
    `members = ${members}`,
    `secret_file = ${join(root, "secret")}`,
    "[raft]",
    `listen = 127.0.0.1:${ports.raft}`,
    "[api]",
    `listen = 127.0.0.1:${ports.api}`,
    `token_file = ${join(root, "token")}`,
    "[postgresql]",
    `bin_dir = ${binDir}`,
    `listen = 127.0.0.1:${ports.postgres}`,
    ...account === null ? [] : [`os_user = ${account.name}`],
    "on_stop = stop",
    "public_socket = false",
    "[postgresql.parameters]",
    "shared_buffers = 32MB",
    "[postgresql.hba]",
    `demo = host all ${DEMO_ROLE} 127.0.0.1/32 scram-sha-256`,
    "[router]",
    `read_write = 127.0.0.1:${ports.readWrite}`,
    `read_only = 127.0.0.1:${ports.readOnly}`,
    "",
  ].join("\n");
}

/**
 * Writes the nodes' configuration and starts them.
 *
 * @param root The demo's directory.
 * @param programs The PostgreSQL that they run.
 * @param portMarks Holds the reservations of their ports.
 * @returns The cluster, which is still bootstrapping.
 */
export async function startDemoCluster(
  root: string,
  programs: DemoPostgres,
  portMarks: DisposableStack,
): Promise<DemoCluster> {
  const all = reserveDemoPorts(DEMO_NODE_COUNT * PORTS_PER_NODE, portMarks);
  const ids = Array.from({ length: DEMO_NODE_COUNT }, (_, at) => at + 1);
  const ports = ids.map((_, at) => portsOf(all, at));
  const members = ids.map((id, at) => `${id}@127.0.0.1:${ports[at]?.raft}`)
    .join(", ");
  await writeSecret(join(root, "secret"), SECRET_BYTES, programs);
  const token = await writeSecret(join(root, "token"), TOKEN_BYTES, programs);
  const nodes: DemoNodeProcess[] = [];
  for (const [at, own] of ports.entries()) {
    const id = at + 1;
    const config = join(root, `node${id}.conf`);
    const text = configOf({ root, id, ports: own, members, programs });
    await Deno.writeTextFile(config, text);
    nodes.push(createDemoNode({ id, ports: own, root, config }));
  }
  for (const node of nodes) node.start();
  const password = hexOf(PASSWORD_BYTES);
  const targets = nodes.map(({ ports: { postgres: port } }) => ({
    port,
    user: DEMO_ROLE,
    password,
  }));
  const pageUrl = `http://127.0.0.1:${ports[0]?.api}/#demo&token=${token}`;
  return { nodes, targets, password, pageUrl };
}

/** Collects the last log lines of each node, for an error message. */
export async function collectLogTails(
  nodes: readonly DemoNodeProcess[],
): Promise<string> {
  const texts = await Promise.all(
    nodes.map(async (node) =>
      `node ${node.id} (${node.condition()}):\n${await node.lastLines(
        LOG_LINES,
      )}`
    ),
  );
  return texts.join("\n");
}

/** The limits of a wait. */
export interface DemoWaitOptions {
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
}

/**
 * Polls the cluster status until a condition holds.
 *
 * @param cluster The cluster.
 * @param what The condition's description, for the error.
 * @param patience The timeout and abort signal.
 * @param holds The condition.
 * @returns The status that met the condition.
 * @throws {DemoFailure} On timeout, or when a node exits unexpectedly.
 */
export async function waitForDemoStatus(
  { nodes }: DemoCluster,
  what: string,
  { timeoutMs, signal }: DemoWaitOptions,
  holds: (view: DemoClusterStatus) => boolean,
): Promise<DemoClusterStatus> {
  const found = await pollUntil(async () => {
    const view = await fetchDemoStatus(nodes);
    if (view !== null && holds(view)) return view;
    return nodes.some((node) => node.condition() === "ended") ? "ended" : null;
  }, { clock: systemClock(), timeoutMs, everyMs: POLL_MS, signal });
  signal.throwIfAborted();
  if (found !== null && found !== "ended") return found;
  const why = found ? "A node exited" : `Timed out after ${timeoutMs} ms`;
  const logs = await collectLogTails(nodes);
  throw new DemoFailure(
    `${why} while waiting until ${what}. The nodes logged\n${logs}`,
  );
}

/** Checks that there is a primary, that all other nodes stream, and that commits are synchronous. */
export function isDemoHealthy(
  { primary, members, required }: DemoClusterStatus,
): boolean {
  const standbys = members.filter(({ id }) => id !== primary?.id);
  return primary !== null && members.length === DEMO_NODE_COUNT &&
    required > 0 &&
    standbys.every(({ role, state }) =>
      role === "standby" && state === "streaming"
    );
}

/**
 * Creates the demo's role and table. No client role exists yet, so this connects as the superuser over the primary's
 * Unix socket.
 *
 * @param cluster The cluster.
 * @param options The timeout and abort signal.
 */
export async function createDemoTable(
  cluster: DemoCluster,
  options: DemoWaitOptions,
): Promise<void> {
  // On a busy machine, the primary may change meanwhile.
  for (let tries = 1;; tries++) {
    const { primary } = await waitForDemoStatus(
      cluster,
      "a primary takes writes",
      options,
      ({ primary, members }) =>
        members.some(({ id, isOpen }) => isOpen && id === primary?.id),
    );
    const { socket } = present(
      cluster.nodes.find(({ id }) => id === primary?.id),
      "the primary",
    );
    const connection = openDemoConnection({ socket, user: "postgres" });
    try {
      await connection.run(
        `drop table if exists ${DEMO_TABLE}; drop role if exists ${DEMO_ROLE};
         create role ${DEMO_ROLE} login createdb password '${cluster.password}';
         create table ${DEMO_TABLE} (number bigint, at timestamptz default now());
         alter table ${DEMO_TABLE} owner to ${DEMO_ROLE}`,
        [],
        SETUP_TIMEOUT_MS,
      );
      return;
    } catch (error) {
      if (tries === SETUP_TRIES) throw error;
      await pause(systemClock(), SETUP_PAUSE_MS, options.signal);
    } finally {
      connection.close();
    }
  }
}
