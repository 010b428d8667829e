/**
 * Starts the node of an adopted data directory, and waits for the new cluster to form.
 *
 * @module
 */
import { ownCommand } from "../../../base/mod.ts";
import { queryLocalCluster } from "../../members/local/node_access.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { isNodeRunning } from "../../platform/os/node_lock.ts";
import type { MemberJson } from "../../status/schemas.ts";
import { type AdoptionRecord, MEMBER_WAIT_MS, type StepOutput } from "../messages.ts";
import { continueAs, startDetached, waitOnMember } from "./machine.ts";
import type { AdoptionFiles } from "./record.ts";
import { PGRAFT_SERVICE, systemctl, usesPgraftService } from "./services.ts";

/** The log of a node that systemd does not run, in the configuration directory. */
const NODE_LOG_FILE = "pgraft.log";
/** How long a single node may take to accept connections. It waits for no other member, so this is short. */
const SINGLE_NODE_START_MS = 60_000;

/** Starts the node unless it is running: as a service if possible, and otherwise as a detached process. */
export async function startNode(files: AdoptionFiles): Promise<StepOutput<"start">> {
  if (await usesPgraftService(files.directory)) {
    await systemctl("enable", "--now", PGRAFT_SERVICE);
    return { isService: true };
  }

  const config = await files.config();
  if (!await isNodeRunning(config.node.dataDir)) {
    // The node must inherit neither PGPASSWORD nor a PGRAFT_ setting that the dry run has not checked.
    const env = Object.fromEntries(Object.entries(Deno.env.toObject()).filter(([name]) => !name.startsWith("PG")));
    await startDetached([...ownCommand(), "serve", "--config", files.configFile], {
      logFile: files.path(NODE_LOG_FILE),
      env,
    });
  }
  return { isService: false };
}

/** Waits until the primary is open, which means that it accepts connections and writes from clients. */
export async function waitForPrimary({ user, source }: AdoptionRecord, files: AdoptionFiles): Promise<void> {
  continueAs(user);
  const timeoutMs = source.kind === "local" ? SINGLE_NODE_START_MS : MEMBER_WAIT_MS;
  await waitForMembers(
    await files.config(),
    "the primary to accept connections",
    (members) => members.some(isOpenPrimary),
    timeoutMs,
  );
}

/** Waits until every standby streams from the new primary. */
export function waitForStreaming(config: NodeConfig): Promise<void> {
  return waitForMembers(
    config,
    "all standbys to start streaming",
    (members) => members.every((member) => isOpenPrimary(member) || member.state === "streaming"),
  );
}

/** Polls the local node until its view of the members meets a condition. The node may still be starting. */
function waitForMembers(
  config: NodeConfig,
  what: string,
  condition: (members: readonly MemberJson[]) => boolean,
  timeoutMs = MEMBER_WAIT_MS,
): Promise<void> {
  return waitOnMember(`${what}; see pgraft ctl failover status`, async () => {
    const cluster = await queryLocalCluster(config);
    return cluster !== null && condition(cluster.members);
  }, timeoutMs);
}

function isOpenPrimary({ role, open }: MemberJson): boolean {
  return role === "primary" && open === true;
}
