/**
 * What happens when root starts pgraft: it raises limits and creates the node's directories, and then becomes `os_user`
 * for the rest of the process.
 *
 * @module
 */
import { dirname } from "node:path";
import { findAccount, isOsError, keepProgramReadable, type OsAccount } from "../../../base/mod.ts";
import type { ValidConfig } from "../../platform/config/load.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { keepAwsModuleLoadable } from "../../platform/os/aws_module.ts";
import { raisePriority } from "../../platform/os/priority.ts";
import {
  chownEmptyDirectory,
  createDirectoryFor,
  resolveTrustedPath,
  ROOT_ONLY,
  type TrustedOwners,
} from "../../platform/os/root_files.ts";
import { becomeUser, raiseHardFileLimit } from "../../platform/os/user.ts";
import { createConfiguredDirectory } from "../../platform/state/data_directory.ts";
import { privilegedPortSettings } from "./ports.ts";

/** File descriptors needed besides the two for each router session. */
const OTHER_FILES = 4096;

/**
 * Does the setup that needs root, then switches the process to `os_user` permanently. After that, no file, link or
 * program of that user can cause an action as root.
 *
 * @throws {Error} When there is no such user, or the system does not allow it.
 */
export async function dropRootPrivileges(loaded: ValidConfig, { runs }: {
  /** Whether the node will run. If not, nothing is created or changed. */
  readonly runs: boolean;
}): Promise<void> {
  const { config } = loaded;
  const account = nodeAccount(config.postgresql.osUser);
  const { uid, gid } = account;

  // A user who can write the configuration could choose the account that pgraft runs as.
  const untrusted = await findUntrustedFile(loaded, { uids: [0, uid], gids: [gid] });
  if (untrusted !== null) throw new Error(untrusted);
  if (runs) {
    raiseHardFileLimit(2 * config.router.maxConnections + OTHER_FILES);
    raisePriority(config.node.nice);
    // If os_user can edit the paths, root must not give that user ownership of them.
    if (await isConfigRootOnly(loaded)) await createDirectories(config, account);
  }

  // `os_user` may be unable to read the program's files, so secure access to them while this process is root.
  await keepAwsModuleLoadable();
  const findProgram = keepProgramReadable();
  becomeUser(account, { lowPorts: privilegedPortSettings(config).length > 0 });
  findProgram();

  setLoginEnvironment(account, config);
}

/** Sets the environment as a login does, so that child processes do not use root's home directory. */
function setLoginEnvironment({ name, home }: OsAccount, config: NodeConfig): void {
  Deno.env.set("HOME", isDirectory(home) ? home : config.node.dataDir);
  Deno.env.set("USER", name);
  Deno.env.set("LOGNAME", name);
}

/** Looks up the user that root becomes. Throws if it is missing or is root. */
export function nodeAccount(name: string): OsAccount {
  const account = findAccount(name);
  if (account === null) {
    throw new Error(
      `OS user ${name} does not exist. When started as root, pgraft and PostgreSQL run as this user. ` +
        `Create it with useradd --system ${name}, or set os_user in [postgresql]`,
    );
  }
  if (account.uid !== 0) return account;
  throw new Error(
    `pgraft and PostgreSQL cannot run as "${name}" (UID 0). Set os_user to an unprivileged user, such as postgres`,
  );
}

/** Gives the account the node's directory, and creates the parent of PostgreSQL's data directory. */
async function createDirectories({ node, postgresql }: NodeConfig, account: OsAccount): Promise<void> {
  await createConfiguredDirectory("data_dir in [node]", node.dataDir, async () => {
    if (await createDirectoryFor(node.dataDir, account)) return;
    await chownEmptyDirectory(node.dataDir, account);
  });
  if (!postgresql.managed) return;

  // The data directory is created under a temporary name in its parent, then renamed.
  const { dataDir } = postgresql;
  await createConfiguredDirectory(
    "data_dir in [postgresql]",
    dataDir,
    () => createDirectoryFor(dirname(dataDir), account),
  );
}

function isDirectory(path: string): boolean {
  try {
    return Deno.statSync(path).isDirectory;
  } catch (error) {
    if (isOsError(error)) return false;
    throw error;
  }
}

/**
 * Finds the first configuration file or hook that an untrusted user can change. These files decide what pgraft runs,
 * and as which user.
 *
 * @param trusted The users and groups that may change the files.
 * @returns The error message; null if all files are safe.
 */
export async function findUntrustedFile(
  { config, sources }: ValidConfig,
  trusted: TrustedOwners,
): Promise<string | null> {
  const files = configFilesOf(sources);
  const { onRoleChange, firstProgram } = config.postgresql;
  if (onRoleChange !== null) files.push(onRoleChange);
  if (firstProgram !== null) files.push(firstProgram);
  for (const path of files) {
    const resolved = await resolveTrustedPath(path, trusted).catch(logAtDebug("Could not resolve a configured path"));
    // A path that cannot be resolved cannot be opened either, and is reported then.
    if (!resolved || resolved.kind !== "untrusted") continue;
    return `Unsafe permissions: ${path} controls what pgraft executes, and other users can modify ${resolved.path}. ` +
      `Run chown root ${resolved.path} && chmod go-w ${resolved.path}`;
  }
  return null;
}

/** Returns whether only root can change the configuration files. */
async function isConfigRootOnly({ sources }: ValidConfig): Promise<boolean> {
  const resolutions = configFilesOf(sources).map((path) => resolveTrustedPath(path, ROOT_ONLY));
  return (await Promise.all(resolutions)).every(({ kind }) => kind === "exists");
}

function configFilesOf(sources: ValidConfig["sources"]): string[] {
  const files = [...sources.values()].filter((origin) => origin.kind === "file").map((origin) => origin.path);
  return [...new Set(files)];
}
