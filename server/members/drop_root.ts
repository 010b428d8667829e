import { dirname } from "node:path";
import { findAccount, type OsAccount } from "../../base/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { createConfiguredDirectory } from "../platform/os/data_directory.ts";
import { raisePriority } from "../platform/os/process_control.ts";
import {
  chownEmptyDirectory,
  makeDirectoryFor,
} from "../platform/os/root_files.ts";
import { keepThreadModuleReadable } from "../platform/os/thread_module.ts";
import { becomeUser, raiseHardFileLimit } from "../platform/os/user.ts";
import {
  findUntrustedFile,
  isConfigRootOnly,
  privilegedPortSettings,
  type ValidConfig,
} from "./host_checks.ts";

/** File descriptors needed besides the two for each router session. */
const OTHER_FILES = 4096;

/** Options of {@linkcode dropRootPrivileges}. */
interface DropRootOptions {
  /** Whether the node will run. If not, nothing is created or changed. */
  readonly runs: boolean;
}

/**
 * Does the setup that needs root, then switches the process to `os_user` permanently. After that, no file, link or
 * program of that user can cause an action as root.
 *
 * @param loaded The node's configuration, as root reads it.
 * @param options Whether the node will run.
 * @throws {Error} When there is no such user, or the system does not allow it.
 */
export async function dropRootPrivileges(
  loaded: ValidConfig,
  { runs }: DropRootOptions,
): Promise<void> {
  const { config } = loaded;
  const account = nodeAccount(config.postgresql.osUser);
  const { name, uid, gid, home } = account;
  // A user who can write the configuration could choose the account that pgraft runs as.
  const open = await findUntrustedFile(loaded, { uids: [0, uid], gids: [gid] });
  if (open !== null) throw new Error(open);
  if (runs) {
    raiseHardFileLimit(2 * config.router.maxConnections + OTHER_FILES);
    raisePriority(config.node.nice);
    // If os_user can edit the paths, root must not give that user ownership of them.
    if (await isConfigRootOnly(loaded)) await makeDirectories(config, account);
  }
  const findProgram = keepThreadModuleReadable();
  becomeUser(account, { lowPorts: privilegedPortSettings(config).length > 0 });
  findProgram();
  // Set the environment as a login does, so that programs use this user's home directory.
  Deno.env.set("HOME", isDirectory(home) ? home : config.node.dataDir);
  Deno.env.set("USER", name);
  Deno.env.set("LOGNAME", name);
}

/** Looks up the user that root becomes. Throws if it is missing or is root. */
export function nodeAccount(name: string): OsAccount {
  const account = findAccount(name);
  if (account === null) {
    throw new Error(
      `There is no user ${name}, as which pgraft and PostgreSQL run when root starts them: ` +
        `make it with useradd --system ${name}, or set os_user in [postgresql]`,
    );
  }
  if (account.uid !== 0) return account;
  throw new Error(
    `PostgreSQL refuses to run as "${name}", which is root, and so does pgraft: set os_user to an ordinary user, such as postgres`,
  );
}

async function makeDirectories(
  { node, postgresql }: NodeConfig,
  account: OsAccount,
): Promise<void> {
  await createConfiguredDirectory(
    "data_dir in [node]",
    node.dataDir,
    async () => {
      if (await makeDirectoryFor(node.dataDir, account)) return;
      await chownEmptyDirectory(node.dataDir, account);
    },
  );
  if (!postgresql.managed) return;
  // The data directory is created under a temporary name in its parent, then renamed.
  const { dataDir } = postgresql;
  await createConfiguredDirectory(
    "data_dir in [postgresql]",
    dataDir,
    () => makeDirectoryFor(dirname(dataDir), account),
  );
}

function isDirectory(path: string): boolean {
  try {
    return Deno.statSync(path).isDirectory;
  } catch {
    return false;
  }
}
