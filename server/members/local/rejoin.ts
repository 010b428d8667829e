/**
 * `pgraft rejoin`: turns a removed node into a new, empty one that joins its cluster again. Nothing is deleted. Its
 * files are moved aside, because they may hold commits that the cluster lacks.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists, pause, systemClock, writePrivateFile } from "../../../base/mod.ts";
import { createDurableState } from "../../../pg/agent/mod.ts";
import type { DurableState } from "../../../pg/policy/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { STATUS_RESPONSE, type StatusJson } from "../../platform/http/schemas.ts";
import { AGENT_DIRECTORY, RAFT_DIRECTORY } from "../../platform/os/node_directory.ts";
import { signalNode } from "../../platform/os/node_lock.ts";
import { JOIN_SECRET_FILE } from "../credentials/secret.ts";
import { prepareRewind, requireFork } from "../fork.ts";
import { EJECTED_FILE, refuseEjectedDatabase } from "./ejected.ts";
import { lockLocalNode, queryLocalNode } from "./node_access.ts";
import { stopLocalPostgres } from "./stop.ts";
import { MEMBER_FILES, wasRemoved, WIPED_FILE } from "./wipe.ts";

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
  if (!wasRunning) return [...lines, `Start ${name} to join the cluster`];

  const outcome = await waitForMembership(config);
  if (outcome.kind === "joined") {
    return [...lines, `${name} has joined the cluster. Check its replication progress with pgraft ctl status`];
  }
  throw new Error([
    ...lines,
    `${name} has not joined yet and is still retrying: ${outcome.reason}`,
    "If the secret was wrong, run pgraft rejoin again",
  ].join(". "));
}

/**
 * Moves a former member's data aside, and returns messages that say where to. A running node is suspended meanwhile,
 * and starts again when this function releases the lock.
 */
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
    await checkMayRejoin(config, { force });
    if (rewind) await requireFork(config);
  }

  const wasRunning = await signalNode(dataDir, "suspend");
  // The marker keeps the node from starting if this command is interrupted.
  await writePrivateFile(join(dataDir, WIPED_FILE), "");
  const lines = isRetry ? [] : await moveMemberAside(config, { rewind });
  if (secret !== null) await writePrivateFile(join(dataDir, JOIN_SECRET_FILE), `${secret}\n`);
  await Deno.remove(join(dataDir, WIPED_FILE));
  return { lines, wasRunning };
}

/** Throws if the node has no cluster to join, or if the cluster may still need its data. */
async function checkMayRejoin(config: NodeConfig, { force }: Pick<RejoinOptions, "force">): Promise<void> {
  const { cluster } = config;
  const { id, name, dataDir } = config.node;
  const knowsOtherNodes = cluster.join.length > 0 || cluster.members.some((member) => member.id !== id);
  if (!knowsOtherNodes) {
    throw new Error(
      `${name} has no other nodes configured, and would bootstrap a new cluster. ` +
        "Set cluster.join instead of cluster.members",
    );
  }
  // The cluster no longer relies on a removed or ejected node.
  if (await wasRemoved(dataDir) || await pathExists(join(dataDir, EJECTED_FILE))) return;

  const status = await queryStatus(config);
  const isNew = status === null ? !await pathExists(join(dataDir, RAFT_DIRECTORY)) : isAwaitingMembership(status);
  // A node that never joined has nothing to lose, unless it holds a database that waits to be adopted.
  if (isNew && !await pathExists(join(config.postgresql.dataDir, "PG_VERSION"))) return;
  // A node that sees a leader is still a member. This is checked before `force`, which must not override it.
  if (status?.raft?.leader_id) {
    throw new Error(
      `${name} is still a member of a working cluster. ` +
        `To clone its data directory again, run pgraft ctl node reinit ${id}`,
    );
  }
  // The node may have been removed while it was down, or may only be cut off. The operator must decide.
  if (force) return;
  throw new Error(
    `${name} has no record of being removed, and the cluster may still need its data. ` +
      "If the node was removed, add --force",
  );
}

/** Moves the node's files to a new subdirectory. A database that can be rewound stays in place. */
async function moveMemberAside(config: NodeConfig, { rewind }: Pick<RejoinOptions, "rewind">): Promise<string[]> {
  const { dataDir } = config.node;
  const suffix = `aside-${Date.now()}`;
  const { instance, messages } = await stopLocalPostgres(config);
  const aside = join(dataDir, suffix);
  await Deno.mkdir(aside, { mode: 0o700 });

  const lines: string[] = [];
  let rewindState: Partial<DurableState> | null = null;
  if (instance !== null && rewind) {
    const walCopy = join(aside, "pg_wal");
    const prepared = await prepareRewind(config, instance, walCopy);
    if (prepared.ok) {
      rewindState = prepared.value;
      lines.push(`The data directory will be rewound. Its WAL was copied to ${walCopy}`);
    } else {
      lines.push(`The data directory will be cloned instead of rewound, because ${prepared.reason}`);
    }
  }
  if (instance !== null && rewindState === null) {
    const { kind } = await instance.data.inspect();
    if (kind !== "empty") {
      lines.push(`The previous data directory was moved to ${await instance.data.moveAside(suffix)}`);
    }
  }

  for (const name of MEMBER_FILES) {
    if (await pathExists(join(dataDir, name))) await Deno.rename(join(dataDir, name), join(aside, name));
  }
  // This must follow the loop, which moves the agent's former directory away.
  if (rewindState) await createDurableState(join(dataDir, AGENT_DIRECTORY), rewindState);
  return [...messages, ...lines, `The node's previous state files were moved to ${aside}`];
}

type JoinOutcome = { readonly kind: "joined" } | { readonly kind: "timed_out"; readonly reason: string };

/** Polls the restarted node until it is a member. */
async function waitForMembership(config: NodeConfig): Promise<JoinOutcome> {
  const clock = systemClock();
  const deadlineMs = clock.nowMs() + JOIN_TIMEOUT_MS;
  while (true) {
    const status = await queryStatus(config);
    if (status?.state === "running") return { kind: "joined" };
    if (clock.nowMs() >= deadlineMs) {
      return { kind: "timed_out", reason: status?.waiting_for ?? "check the node's log" };
    }
    await pause(clock, JOIN_POLL_MS);
  }
}

function queryStatus(config: NodeConfig): Promise<StatusJson | null> {
  return queryLocalNode(config, STATUS_RESPONSE, "/v1/status");
}

function isAwaitingMembership(status: StatusJson | null): boolean {
  return status?.state === "bootstrapping" || status?.state === "joining";
}
