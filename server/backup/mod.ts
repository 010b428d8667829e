/**
 * Archives WAL, makes and tests base backups, and finds the way back. docs/backup.md explains the design.
 *
 * @module
 */
export { BACKLOG_DIRECTORY } from "./backlog.ts";
export * from "./find_plan.ts";
export {
  generateBackupKey,
  keepKeys,
  type LocalKeys,
  parseBackupKeys,
  readLocalKeys,
} from "./keys.ts";
export { archivingMembers, type BackupMember } from "./member.ts";
export type { Waivers } from "./seal.ts";
export * from "./service.ts";
export * from "./sites.ts";
export { accessTarget, type TargetAccess } from "./target.ts";
