/**
 * The last step on a member: after an adoption it removes what the source has left behind, and after a rollback what
 * pgraft has.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, listNames, quoteLiteral } from "../../../base/mod.ts";
import { BACKUP_KEYS_FILE } from "../../../pg/backup/archive/mod.ts";
import { firstJoinTokens } from "../../members/local/init.ts";
import { AUTO_TLS_DIRECTORY } from "../../platform/config/derived_defaults.ts";
import { BACKLOG_DIRECTORY } from "../../platform/state/data_directory.ts";
import type { AdoptionRecord, StepOutput } from "../messages.ts";
import { continueAs, runOnMember } from "./machine.ts";
import { waitForStreaming } from "./node_start.ts";
import { patroniSlotName } from "./patroni.ts";
import type { AdoptingNode, AdoptionFiles } from "./record.ts";

/** The subdirectories that a node or an attempt creates in the node's directory. */
const NODE_FOLDERS = ["adoption", "embedded", "ha", "raft", "run", AUTO_TLS_DIRECTORY, BACKLOG_DIRECTORY];

/** Cleans up after a successful adoption. Returns join tokens if the cluster has only one node. */
export async function cleanUp(record: AdoptionRecord, files: AdoptionFiles): Promise<StepOutput<"cleanUp">> {
  const node = await files.enterNode(record.user);
  if (record.source.kind === "patroni") await cleanUpAfterPatroni(node, record);
  if (record.source.kind === "remote") {
    // The work directory holds the source's password, which is no longer needed.
    await destroyPath(node.workDir, { kind: "scratch" });
    await waitForStreaming(node.config);
  }
  return { tokens: record.plan.standbys.length === 0 ? await firstJoinTokens(node.config) : [] };
}

/** Sets the tags, and drops Patroni's slots once all standbys stream. Until then the slots retain their WAL. */
async function cleanUpAfterPatroni({ config, instance }: AdoptingNode, { plan, name }: AdoptionRecord): Promise<void> {
  // A refused tag must not prevent the other tags or the removal of the slots.
  const tagCommands = name === plan.primary.name ? plan.tags : [];
  const results = await Promise.allSettled(
    tagCommands.map((args) => runOnMember("pgraft", ["ctl", "node", "tags", ...args])),
  );

  await waitForStreaming(config);
  const slots = [plan.primary, ...plan.standbys].map((member) => quoteLiteral(patroniSlotName(member.name)));
  try {
    // A Patroni member may have been named like one of pgraft's own slots, which must stay.
    await instance.query(`select pg_catalog.pg_drop_replication_slot(slot_name)
      from pg_catalog.pg_replication_slots
      where slot_type = 'physical'
        and not active
        and slot_name in (${slots.join(", ")})
        and slot_name !~ '^pgraft_[0-9]+$'`);
  } finally {
    await instance.close();
  }

  const failure = results.find((result) => result.status === "rejected");
  if (failure) throw failure.reason;
}

/**
 * Removes pgraft's files from the node's directory, on a rollback. Unknown subdirectories stay, because they may hold
 * the data directory, a tablespace or backups. So do the keys of those backups.
 */
export async function clearNodeDirectory({ user }: AdoptionRecord, files: AdoptionFiles): Promise<void> {
  continueAs(user);
  const { dataDir } = (await files.config()).node;
  for (const name of await listNames(dataDir)) {
    const path = join(dataDir, name);
    const { isDirectory, isSymlink } = await Deno.lstat(path);
    const mayBeDirectory = isDirectory || isSymlink;
    const isRemovable = mayBeDirectory ? NODE_FOLDERS.includes(name) : name !== BACKUP_KEYS_FILE;
    if (isRemovable) await destroyPath(path, { kind: "operator", command: "pgraft adopt --undo" });
  }
}
