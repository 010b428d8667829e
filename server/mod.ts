/**
 * A pgraft node: the features, and the platform that they share. Start with run.ts, the process, and node.ts, which
 * wires the features together.
 *
 * The exports are for the commands that run on a node's machine. They load this module on demand, so that `pgraft ctl`
 * starts fast.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/backup, server/catalog, server/cluster_config, server/compat, server/ha,
 * server/health, server/kv, server/members, server/operations, server/platform, server/postgres, server/router,
 * server/sql, server/status, server/upgrade, server/warming, server/web_ui.
 *
 * @module
 */

export { setUpForRestore } from "./backup/restore/empty_host.ts";
export { deleteArchive } from "./backup/restore/archive_delete.ts";
export { exportFromRepository } from "./backup/restore/archive_export.ts";
export { listRepository } from "./backup/restore/archive_list.ts";
export { readWalFile } from "./backup/restore/archive_wal.ts";
export { previewRestore } from "./backup/restore/preview.ts";
export { RECOVERY_ARCHIVE } from "./backup/restore/reach.ts";
export { restoreLocalNode } from "./backup/restore/restore.ts";
export { ejectLocalNode } from "./adopt/eject.ts";
export { dropRootPrivileges } from "./members/local/privileges.ts";
export { firstJoinTokens } from "./members/local/init.ts";
export { rejoinLocalNode } from "./members/local/rejoin.ts";
export { stopLocalNode } from "./members/local/stop.ts";
export { wipeLocalNode } from "./members/local/wipe.ts";
export { openQuorumRecovery } from "./members/local/recovery.ts";
export { STATE_PARTS } from "./node.ts";
export { refuseOtherFormat } from "./platform/state/data_directory.ts";
export { readNamedSecrets, withNamedSecrets } from "./backup/restore/named_secrets.ts";
export { isOperatorSupplied, readLocalSecret } from "./members/credentials/secret.ts";
