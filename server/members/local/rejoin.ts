/**
 * `pgraft rejoin`: turns a removed node into a new, empty one that joins its cluster again. Nothing is deleted. Its
 * files are moved aside, because they may hold commits that the cluster lacks.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists, pollUntil, systemClock, writePrivateFile } from "../../../base/mod.ts";
import { createDurableState } from "../../../pg/agent/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { STATUS_RESPONSE, type StatusJson } from "../../platform/http/schemas.ts";
import { signalNode } from "../../platform/os/node_lock.ts";
import { JOIN_SECRET_FILE } from "../credentials/secret.ts";
import { prepareRewind, requireFork } from "../lost_site.ts";
import { lockLocalNode, MEMBER_FILES, queryLocalNode, stopLocalPostgres, wasRemoved, WIPED_FILE } from "./commands.ts";
import { EJECTED_FILE, refuseEjectedDatabase } from "./ejected.ts";

const JOIN_TIMEOUT_MS = 30_000;
const JOIN_POLL_MS = 100;

interface RejoinOptions {
  /** The cluster's current secret; null for the one in `secret_file`. */
  readonly secret: string | null;
  /** Accept a node that has not heard of its removal. */
  readonly force: boolean;
  /** Keep the database in its place, for a rewind. */
  readonly rewind: boolean;
}

/**
 * Moves a former member's data aside, and makes the node join as a new member. Returns what was done, one sentence per
 * line.
 *
 * @throws {Error} When the node is still a member, or the cluster does not admit it.
 */
export async function rejoinLocalNode(config: NodeConfig, options: RejoinOptions): Promise<string[]> {
  const { name } = config.node;
  const { lines, wasRunning } = await resetLocalNode(config, options);
  if (!wasRunning) return [...lines, `Start ${name}, and it joins the cluster`];

  const why = await waitForMembership(config);
  if (why === null) return [...lines, `${name} has joined: pgraft ctl status shows how far its copy is`];
  throw new Error([
    ...lines,
    `${name} has not joined yet, and keeps trying: ${why}`,
    "If the secret was wrong, run pgraft rejoin again",
  ].join(". "));
}

/** Moves a former member's data aside. The lines say where to. */
export async function resetLocalNode(
  config: NodeConfig,
  { secret, force, rewind }: RejoinOptions,
): Promise<{ readonly lines: string[]; readonly wasRunning: boolean }> {
  const { dataDir } = config.node;
  using _lock = await lockLocalNode(config);
  await refuseEjectedDatabase(config);

  // If an earlier attempt had a wrong secret, the data directory is already prepared for its rewind.
  const isRetry = rewind && isAwaitingMembership(await queryStatus(config));
  if (!isRetry) {
    await refuseRejoin(config, { force });
    if (rewind) await requireFork(config);
  }

  const wasRunning = await signalNode(dataDir, "suspend");
  // The marker keeps the node from starting if this command is interrupted.
  await writePrivateFile(join(dataDir, WIPED_FILE), "");
  const lines = isRetry ? [] : await moveMemberAside(config, rewind);
  if (secret !== null) await writePrivateFile(join(dataDir, JOIN_SECRET_FILE), `${secret}\n`);
  await Deno.remove(join(dataDir, WIPED_FILE));
  return { lines, wasRunning };
}

/** Throws if the node has no cluster to join, or if the cluster may still need its data. */
async function refuseRejoin(config: NodeConfig, { force }: Pick<RejoinOptions, "force">): Promise<void> {
  const { node: { id, name, dataDir }, cluster } = config;
  if (cluster.join.length === 0 && cluster.members.every((member) => member.id === id)) {
    throw new Error(
      `${name} knows no other node, and would bootstrap a new cluster: replace members in [cluster] by join`,
    );
  }
  if (await wasRemoved(dataDir) || await pathExists(join(dataDir, EJECTED_FILE))) return;

  const status = await queryStatus(config);
  const isNew = status === null ? !await pathExists(join(dataDir, "raft")) : isAwaitingMembership(status);
  // A new node may hold a database that waits to be adopted.
  if (isNew && !await pathExists(join(config.postgresql.dataDir, "PG_VERSION"))) return;
  if (status?.raft?.leader_id) {
    throw new Error(
      `${name} is a member of a working cluster: pgraft ctl nodes reinit ${id} gives it a new copy of the data`,
    );
  }
  if (force) return;
  throw new Error(`${name} knows of no removal, and the cluster may need its data: if it was removed, add --force`);
}

/** Moves the node's files to a new subdirectory. A database that can be rewound stays in place. */
async function moveMemberAside(config: NodeConfig, rewind: boolean): Promise<string[]> {
  const { dataDir } = config.node;
  const suffix = `aside-${Date.now()}`;
  const lines: string[] = [];
  const instance = await stopLocalPostgres(config, lines);
  const aside = join(dataDir, suffix);
  await Deno.mkdir(aside, { mode: 0o700 });
  const prepared = rewind && instance ? await prepareRewind(config, instance, join(aside, "pg_wal")) : null;
  if (prepared?.ok === false) lines.push(`The database is cloned and not rewound, because ${prepared.reason}`);
  const rewindState = prepared?.ok ? prepared.value : null;
  if (rewindState) lines.push(`The database will be rewound. Its WAL is kept in ${join(aside, "pg_wal")}`);
  else if (instance !== null && (await instance.data.inspect()).kind !== "empty") {
    lines.push(`The former database is kept in ${await instance.data.moveAside(suffix)}`);
  }

  for (const name of MEMBER_FILES) {
    if (await pathExists(join(dataDir, name))) await Deno.rename(join(dataDir, name), join(aside, name));
  }
  if (rewindState) await createDurableState(join(dataDir, "ha"), rewindState);
  return [...lines, `The node's former files are kept in ${aside}`];
}

/** Returns null once the node is a member, or what it still waits for at the deadline. */
async function waitForMembership(config: NodeConfig): Promise<string | null> {
  let waitingFor: string | null = null;
  const isRunning = await pollUntil(async () => {
    const status = await queryStatus(config);
    waitingFor = status?.waiting_for ?? null;
    return status?.state === "running" || null;
  }, { clock: systemClock(), timeoutMs: JOIN_TIMEOUT_MS, everyMs: JOIN_POLL_MS });
  return isRunning ? null : waitingFor ?? "see its log";
}

function queryStatus(config: NodeConfig): Promise<StatusJson | null> {
  return queryLocalNode(config, STATUS_RESPONSE, "/v1/status");
}

function isAwaitingMembership(status: StatusJson | null): boolean {
  return status?.state === "bootstrapping" || status?.state === "joining";
}
