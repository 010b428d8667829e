/**
 * Drops root privileges. If root starts pgraft, only this part runs as root: it does the privileged setup, transfers
 * the node's directories to PostgreSQL's OS user, and becomes that user permanently.
 *
 * @module
 */
export { becomeUser, type KeptCapabilities } from "./become_user.ts";
export {
  chownEmptyDirectory,
  chownToAccount,
  makeDirectoryFor,
} from "./directory_owner.ts";
export { raiseHardFileLimit } from "./file_limit.ts";
export { readTextAsRoot } from "./read_as_root.ts";
export {
  type PathResolution,
  resolveTrustedPath,
  ROOT_ONLY,
  type TrustedOwners,
} from "./trusted_path.ts";
export * from "./new_files.ts";
