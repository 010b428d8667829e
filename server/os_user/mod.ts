/**
 * Drops root privileges. If root starts pgraft, only this part runs as root: it does the privileged setup, transfers
 * the node's directories to PostgreSQL's OS user, and becomes that user permanently.
 *
 * @module
 */
export { becomeUser, type KeptRights } from "./become_user.ts";
export { give, handOver, makeDirectoryFor } from "./directory_owner.ts";
export { allowFiles } from "./file_limit.ts";
export { readTextAsRoot } from "./read_as_root.ts";
export { follow, ROOT, type Trusted, type Way } from "./trusted_path.ts";
