/**
 * Starts the demo: its cluster, a role and a table in it, and the client that writes to that table.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, pause, randomHex, systemClock } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/status/schemas.ts";
import type { PrintLine } from "../lab/cluster.ts";
import { LabSession } from "../lab/session.ts";
import { DEMO_TABLE, DemoClient } from "./client.ts";
import { DEMO_ROLE, type DemoCluster, WAIT_TIMEOUT_MS } from "./cluster.ts";
import { printProgress } from "./progress.ts";

const PASSWORD_BYTES = 12;

const SETUP_TIMEOUT_MS = 10_000;
const SETUP_RETRY_MS = 500;

/** When to give up on a slow start. A node that exits always fails the start. */
export interface StartupLimits {
  readonly bootstrapMs: number;
  readonly setupTries: number;
  readonly firstRowMs: number;
}

/** An unattended run must finish. These are generous timeouts, not expected durations. */
export const CHECK_LIMITS: StartupLimits = { bootstrapMs: 60_000, setupTries: 5, firstRowMs: WAIT_TIMEOUT_MS };

/** The user sees the progress, and can press Ctrl-C. */
export const INTERACTIVE_LIMITS: StartupLimits = { bootstrapMs: Infinity, setupTries: Infinity, firstRowMs: Infinity };

/** A running demo, whose client has written its first row. */
export interface Demo {
  readonly cluster: DemoCluster;
  readonly client: DemoClient;
  /** The address of the web UI, with a token. */
  readonly webUiUrl: string;
  /** The time from the start of the nodes to the first row. */
  readonly writableMs: number;
}

/** Starts the nodes and the client. Disposing of `cleanup` stops them, also if this function throws. */
export async function startDemo(
  cluster: DemoCluster,
  cleanup: AsyncDisposableStack,
  printLine: PrintLine,
  limits: StartupLimits,
): Promise<Demo> {
  const startedMs = performance.now();
  cleanup.defer(async () => {
    await printLine("Stopping the nodes");
    await cluster.stop();
  });
  await printLine(`Starting three nodes with ${cluster.postgres.description}, in ${cluster.root}`);
  const { webUiUrl } = await cluster.start();

  await printLine("The demo sets failover_timeout to 1 s; the default is 10 s");
  await printLine("Waiting for the nodes to elect a Raft leader and run initdb");
  await using _progress = printProgress(cluster, printLine);
  const password = randomHex(PASSWORD_BYTES);
  await createRoleAndTable(cluster, password, printLine, limits);

  const client = new DemoClient(cluster, password);
  cleanup.defer(() => client.writer.stop());
  await cluster.waitForView("the client writes its first row", () => client.measuredRows > 0, limits.firstRowMs);
  return { cluster, client, webUiUrl, writableMs: performance.now() - startedMs };
}

function acceptsWrites({ primary, members }: ClusterJson): boolean {
  // A new primary admits clients only once it is reported as `open`.
  return members.some(({ id, open }) => open && id === primary?.id);
}

/** Waits for a primary, and connects to its Unix socket as the superuser. */
async function connectAsSuperuser(cluster: DemoCluster, timeoutMs: number): Promise<LabSession> {
  const { primary } = await cluster.waitForView("a primary accepts writes", acceptsWrites, timeoutMs);
  const { directory, ports } = cluster.node(primary?.id);
  return new LabSession({ path: join(directory, "run", `.s.PGSQL.${ports.postgres}`) });
}

/** Creates the client's role and table. It retries, because the primary may change meanwhile on a busy machine. */
async function createRoleAndTable(
  cluster: DemoCluster,
  password: string,
  printLine: PrintLine,
  limits: StartupLimits,
): Promise<void> {
  // A failed attempt may still have committed, so drop first. The password is hexadecimal, and needs no escaping.
  const statements = `drop table if exists ${DEMO_TABLE};
    drop role if exists ${DEMO_ROLE};
    create role ${DEMO_ROLE} login createdb password '${password}';
    create table ${DEMO_TABLE} (number bigint, at timestamptz default now());
    alter table ${DEMO_TABLE} owner to ${DEMO_ROLE}`;

  for (let tries = 1;; tries++) {
    using session = await connectAsSuperuser(cluster, limits.bootstrapMs);
    try {
      await session.run(statements, SETUP_TIMEOUT_MS);
      return;
    } catch (error) {
      if (tries === limits.setupTries) throw error;
      cluster.signal.throwIfAborted();
      await printLine(`Could not create the table; retrying: ${messageOf(error)}`);
      await pause(systemClock(), SETUP_RETRY_MS, cluster.signal);
    }
  }
}
