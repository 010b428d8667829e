import { dirname } from "node:path";
import {
  currentUserAndGroup,
  findAccount,
  formatHostPort,
  type HostPort,
  keepProgramReadable,
  messageOf,
  type OsAccount,
} from "../../base/mod.ts";
import { type SettingFault, validatePostgresSettings } from "../ha/postgres/local_postgres.ts";
import type { LoadConfigResult } from "../platform/config/load.ts";
import { configValue, type NodeConfig } from "../platform/config/node_config.ts";
import { checkSecretAccess } from "../platform/config/secret_file.ts";
import { KNOWN_SETTINGS } from "../platform/config/setting_names.ts";
import type { ConfigProblem } from "../platform/config/sources.ts";
import { certificateProblems } from "../platform/tls/credentials.ts";
import { keepAwsModuleLoadable } from "../platform/os/aws_module.ts";
import { createConfiguredDirectory } from "../platform/state/data_directory.ts";
import { raisePriority } from "../platform/os/priority.ts";
import {
  chownEmptyDirectory,
  makeDirectoryFor,
  resolveTrustedPath,
  ROOT_ONLY,
  type TrustedOwners,
} from "../platform/os/root_files.ts";
import { becomeUser, raiseHardFileLimit } from "../platform/os/user.ts";
import { dueCertificate, withoutUnmadeTls } from "./secret.ts";

const FIRST_FREE_PORT = "/proc/sys/net/ipv4/ip_unprivileged_port_start";
const CAP_NET_BIND_SERVICE = 1n << 10n;
/** File descriptors needed besides the two for each router session. */
const OTHER_FILES = 4096;

/** A configuration without errors. */
export type ValidConfig = Extract<LoadConfigResult, { readonly ok: true }>;

/**
 * Finds the first configuration file or hook that an untrusted user can change. These files decide what pgraft runs,
 * and as which user.
 *
 * @param trusted The users and groups that may change the files.
 * @returns The error message; null if all files are safe.
 */
async function findUntrustedFile({ config, sources }: ValidConfig, trusted: TrustedOwners): Promise<string | null> {
  const files = filesOf(sources);
  const { onRoleChange, firstProgram } = config.postgresql;
  if (onRoleChange !== null) files.push(onRoleChange);
  if (firstProgram !== null) files.push(firstProgram);
  for (const path of files) {
    const resolved = await resolveTrustedPath(path, trusted).catch(() => null);
    // An inaccessible file is reported later, when reading it fails.
    if (resolved?.kind !== "others") continue;
    return `${path} says what pgraft runs, and others can change ${resolved.path}: chown root ${resolved.path} && chmod go-w ${resolved.path}`;
  }
  return null;
}

/** Returns whether only root can change the configuration files. */
async function isConfigRootOnly({ sources }: ValidConfig): Promise<boolean> {
  const ways = filesOf(sources).map((path) => resolveTrustedPath(path, ROOT_ONLY));
  return (await Promise.all(ways)).every(({ kind }) => kind === "there");
}

function filesOf(sources: ValidConfig["sources"]): string[] {
  const files = [...sources.values()].flatMap((origin) => origin.kind === "file" ? [origin.path] : []);
  return [...new Set(files)];
}

/**
 * Checks this host against a configuration: the user that runs pgraft, and that user's permissions.
 *
 * @param options Whether to check secrets and certificates too. A start reads them anyway.
 * @returns The configuration with its warnings, or the errors.
 */
export async function checkHost(
  loaded: ValidConfig,
  { withSecrets }: { readonly withSecrets: boolean },
): Promise<LoadConfigResult> {
  const errors = [...userProblems(loaded), ...portProblems(loaded), ...opensslProblems(loaded)];
  if (withSecrets) {
    const config = await withoutUnmadeTls(loaded.config);
    errors.push(...await secretProblems({ ...loaded, config }));
    for (const one of await contentProblems(config)) errors.push(problemOf(loaded, one.setting, one.message));
  }
  const open = await findUntrustedFile(loaded, { uids: [0, Deno.uid() ?? 0], gids: [Deno.gid() ?? 0] });
  const warnings = [...loaded.warnings, ...open === null ? [] : [{ origin: null, message: open }]];
  return errors.length === 0 ? { ...loaded, warnings } : { ok: false, errors, warnings };
}

/** Without OpenSSL the router would reject every client that requests TLS. */
function opensslProblems(loaded: ValidConfig): ConfigProblem[] {
  const { postgresql, router } = loaded.config;
  const hasRouter = postgresql.managed && (router.readWrite ?? router.readOnly) !== null;
  if (!hasRouter || postgresql.tlsCert === null || router.tls === "passthrough") return [];
  try {
    Deno.dlopen("libssl.so.3", {}).close();
    return [];
  } catch (error) {
    return [problemOf(loaded, "router.tls", `${messageOf(error)}; install OpenSSL 3, or set router.tls = passthrough`)];
  }
}

async function contentProblems(config: NodeConfig): Promise<SettingFault[]> {
  const problems = [...await certificateProblems(config), ...await validatePostgresSettings(config)];
  try {
    if (await dueCertificate(config) === null) return problems;
    // The start replaces the certificate.
    const replaced = (["raft", "api", "postgresql"] as const).filter((section) =>
      config[section].tlsCert === config.raft.tlsCert
    ).map((section) => `${section}.tls_cert`);
    return problems.filter(({ setting }) => !replaced.includes(setting));
  } catch (error) {
    return [...problems, { setting: "raft.tls_ca_key", message: messageOf(error) }];
  }
}

function problemOf({ sources }: ValidConfig, name: string, message: string): ConfigProblem {
  return { origin: sources.get(name) ?? null, message };
}

/** Returns the names of the settings that use a privileged port. */
function privilegedPortSettings({ raft, api, router }: NodeConfig): string[] {
  const first = Number(Deno.readTextFileSync(FIRST_FREE_PORT));
  const ports = {
    "raft.listen": raft.listen,
    "api.listen": api.listen,
    "router.read_write": router.readWrite,
    "router.read_only": router.readOnly,
  };
  return Object.entries(ports).flatMap(([name, address]) => address !== null && address.port < first ? [name] : []);
}

function portProblems(loaded: ValidConfig): ConfigProblem[] {
  const status = Deno.readTextFileSync("/proc/thread-self/status");
  const rights = BigInt(`0x${/^CapEff:\s*(\w+)/m.exec(status)?.[1] ?? 0}`);
  if ((rights & CAP_NET_BIND_SERVICE) !== 0n) return [];
  return privilegedPortSettings(loaded.config).map((name) =>
    problemOf(
      loaded,
      name,
      `${name} has a port on which ${currentUserAndGroup().user} may not listen: choose a higher one, or give the service AmbientCapabilities=CAP_NET_BIND_SERVICE`,
    )
  );
}

/** Any user may run pgraft unless os_user is set explicitly. */
function userProblems(loaded: ValidConfig): ConfigProblem[] {
  const name = "postgresql.os_user";
  const { osUser } = loaded.config.postgresql;
  const isAsked = loaded.sources.get(name)?.kind !== "default";
  if (!isAsked || findAccount(osUser)?.uid === Deno.uid()) return [];
  const { user } = currentUserAndGroup();
  return [
    problemOf(
      loaded,
      name,
      `${name} is ${osUser}, and ${user} runs pgraft: start it as ${osUser} or as root, or leave os_user out`,
    ),
  ];
}

async function secretProblems(loaded: ValidConfig): Promise<ConfigProblem[]> {
  const problems: ConfigProblem[] = [];
  for (const { name, section, property, row } of KNOWN_SETTINGS) {
    const path = configValue(loaded.config, section, property);
    // TLS keys are checked with their certificates.
    const isSecret = row.leadsToSecret === true && row.key !== "tls_key";
    if (!isSecret || typeof path !== "string") continue;
    try {
      await checkSecretAccess(path);
    } catch (error) {
      // Password files may be deleted once the database exists.
      const isGone = error instanceof Error && error.cause instanceof Deno.errors.NotFound;
      if (isGone && row.key.endsWith("password_file")) continue;
      problems.push(problemOf(loaded, name, messageOf(error)));
    }
  }
  return problems;
}

/**
 * Checks that this node can bind all its ports, before anything is created. The listeners know only their addresses;
 * this check can name the setting to correct.
 *
 * @param command `init` has no file to correct yet. `serve` checks PostgreSQL's port later: its own server may run.
 * @throws {Error} When a port is taken, or an address is not this machine's.
 */
export function checkPortsAvailable(
  config: NodeConfig,
  command: "serve" | "init" = "serve",
): void {
  const isInit = command === "init";
  for (const [section, key, address] of listenersOf(config)) {
    const setting = isInit ? `--${section}-${key.replace("_", "-")}` : `${key} in [${section}]`;
    tryToListen(setting, address, !isInit && section === "postgresql");
  }
}

/** The addresses that a node listens on, with their settings. */
export function listenersOf({ raft, api, router, postgresql }: NodeConfig): [section: string, key: string, HostPort][] {
  const addresses = [
    ["raft", "listen", raft.listen],
    ["api", "listen", api.listen],
    ["router", "read_write", router.readWrite],
    ["router", "read_only", router.readOnly],
    ["postgresql", "listen", postgresql.managed ? postgresql.listen : null],
  ] as const;
  return addresses.flatMap(([section, key, address]) => address ? [[section, key, address]] : []);
}

function tryToListen(setting: string, address: HostPort, mayBeTaken: boolean): void {
  try {
    Deno.listen({ hostname: address.host, port: address.port }).close();
  } catch (error) {
    if (mayBeTaken && error instanceof Deno.errors.AddrInUse) return;
    const where = formatHostPort(address);
    const otherPort = where.replace(/\d+$/, "PORT");
    throw new Error(
      error instanceof Deno.errors.AddrInUse
        ? `Port ${where} is taken by another process: stop that one, or set ${setting} to ${otherPort}`
        : `Can't listen at ${where}: ${messageOf(error)}; correct ${setting}`,
      { cause: error },
    );
  }
}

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
  await keepAwsModuleLoadable();
  const findProgram = keepProgramReadable();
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

async function makeDirectories({ node, postgresql }: NodeConfig, account: OsAccount): Promise<void> {
  await createConfiguredDirectory("data_dir in [node]", node.dataDir, async () => {
    if (await makeDirectoryFor(node.dataDir, account)) return;
    await chownEmptyDirectory(node.dataDir, account);
  });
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
