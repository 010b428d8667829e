/**
 * While each data member's file names a target, the files count. As soon as one names none, as on a node that has
 * joined, the backup settings of another member's file move into the cluster's configuration.
 *
 * @module
 */
import { join } from "node:path";
import { readTextFileIfExists } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import { changeConfig, NO_CHANGE } from "../ha/cluster_config.ts";
import type { Ha } from "../ha/ha.ts";
import { BACKUP_CREDENTIALS_FILE } from "../platform/config/backup_setup.ts";
import { configValue, type NodeConfig } from "../platform/config/node_config.ts";
import type { SettingTexts } from "../platform/config/report.ts";
import { BACKUP_TARGET, SHARED_BACKUP_SETTINGS } from "../platform/config/shared_settings.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { BACKUP_SETUP } from "./setup_state.ts";

/** The shared backup settings that do not have their default. */
export function changedBackupTexts(config: NodeConfig): SettingTexts {
  return Object.fromEntries(SHARED_BACKUP_SETTINGS.flatMap(({ name, property, row }) => {
    const value = configValue(config, "backup", property);
    const usual = row.type.parse(row.default ?? "");
    return usual.ok && usual.value === value ? [] : [[name, row.type.format(value)]];
  }));
}

/** The credentials that a restore has left go with it. */
export async function offerOwnTarget(node: LocalNode): Promise<void> {
  const { own } = node.settings;
  if (own.backup.target === null) return;
  const credentials = await readTextFileIfExists(join(own.node.dataDir, BACKUP_CREDENTIALS_FILE));
  await node.internal.propose(BACKUP_SETUP, { type: "offer", texts: changedBackupTexts(own), credentials });
}

/** Whether this node has no target only because it has not taken the offer yet. */
export function awaitsOfferedTarget(node: LocalNode): boolean {
  const { own, shared } = node.settings;
  return own.backup.target === null && !(BACKUP_TARGET in shared) && BACKUP_TARGET in node.state(BACKUP_SETUP).offer;
}

/** What the cluster has set already stays. */
export async function takeOfferedTarget(ha: Ha): Promise<void> {
  const { node } = ha;
  if (!awaitsOfferedTarget(node)) return;
  await ha.confirm();
  const newest = newestConfig(ha.state());
  if (!newest || !awaitsOfferedTarget(node)) return;
  await changeConfig(ha, {
    ...NO_CHANGE,
    cluster: { ...node.state(BACKUP_SETUP).offer, ...node.settings.shared },
    author: node.name,
    comment: "Taken over from the file of a member with a backup target",
    expectedVersion: newest.version,
  });
}
