/**
 * Who this process is. The only part of a node that runs as root, where pgraft is started so: it does what only
 * root can, gives the node's directories to the database's user, and becomes that user for good.
 *
 * @module
 */
export { becomeUser, type KeptRights } from "./become.ts";
export { give, handOver, makeDirectoryFor } from "./directories.ts";
export { allowFiles } from "./limits.ts";
export { readTextAsRoot } from "./read_as_root.ts";
export { follow, ROOT, type Trusted, type Way } from "./way.ts";
