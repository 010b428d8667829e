import { dirname, join } from "node:path";
import {
  canChange,
  formatHostPort,
  ipBytes,
  isListening,
  messageOf,
  pathExists,
  writePrivateFile,
} from "../../base/mod.ts";
import { measureMachine } from "../ha/postgres/resources.ts";
import { type LoadConfigResult, loadConfiguration, type ValidConfig } from "../platform/config/load.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { formatConfigFile, loadSettingTexts, type SettingTexts } from "../platform/config/report.ts";
import { readFileIfThere } from "../platform/config/secret_file.ts";
import { formatConfigProblem } from "../platform/config/sources.ts";
import {
  createConfigFiles,
  makeConfigDirectory,
  moveConfigFilesAside,
  type NewConfigFile,
} from "../platform/os/root_files.ts";
import { namedPlace } from "./admission_checks.ts";
import { authorityKeyOf, generateAuthority, generateTlsKey } from "./certificates.ts";
import { makeOwnCertificate, readApiPin } from "./credentials/node_certificate.ts";
import { refuseEjectedDatabase } from "./ejected.ts";
import { checkHost } from "./host_checks.ts";
import { createJoinToken, parseJoinToken } from "./join_token.ts";
import {
  type ClusterSecrets,
  FIRST_TOKENS,
  firstNodeSettings,
  INIT_FILES,
  joiningNodeSettings,
  type NodeChoices,
  placeSettings,
} from "./local/init_settings.ts";
import { redeemJoinToken } from "./local/join_client.ts";
import { checkPortsAvailable } from "./local/ports.ts";
import { dropRootPrivileges, nodeAccount } from "./local/privileges.ts";
import { JOIN_TOKEN_LIFETIME_MS } from "./schemas.ts";
import { generateClusterSecret, generatePassword, readOwnSecret } from "./secret.ts";

const PROBE_TIMEOUT_MS = 1000;

/** A node that is ready to start. */
export interface InitializedNode {
  readonly configFile: string;
  readonly config: NodeConfig;
  /** Join tokens for further nodes. */
  readonly tokens: readonly string[];
}

/** Returns a configuration, or throws its errors. Without `withOrigins` they do not say where each setting is from. */
export function requireValidConfig(loaded: LoadConfigResult, withOrigins = false): ValidConfig {
  if (loaded.ok) return loaded;
  throw new Error(loaded.errors.map((one) => withOrigins ? formatConfigProblem(one) : one.message).join("; "));
}

/** Reads a node's file, and nothing else. */
export async function loadConfigFile(configFile: string): Promise<ValidConfig> {
  const loaded = await loadConfiguration({ args: ["--config", configFile], env: {}, readFile: readFileIfThere });
  return requireValidConfig(loaded, true);
}

/** The configuration that settings give. Throws their errors. */
export async function configOfSettings(settings: SettingTexts): Promise<NodeConfig> {
  return requireValidConfig(await loadSettingTexts(settings)).config;
}

function secretFile(name: string, text: string): NewConfigFile {
  return { name, text: `${text.trim()}\n`, readers: "node" };
}

/**
 * Creates the data directory and the certificate. The node's user owns that directory, so root becomes that user before
 * it writes there.
 */
export async function prepareDataDirectory(configFile: string): Promise<NodeConfig> {
  const loaded = await loadConfigFile(configFile);
  const { config } = loaded;
  if (Deno.uid() === 0) await dropRootPrivileges(loaded, { runs: true });
  await Deno.mkdir(config.node.dataDir, { recursive: true, mode: 0o700 });
  const { bootstrapFile } = config.cluster;
  if (bootstrapFile !== null) await writePrivateFile(bootstrapFile, "");
  await makeOwnCertificate(config);
  return requireValidConfig(await checkHost(loaded, { withSecrets: false }), true).config;
}

async function writeNode(
  directory: string,
  { postgresql }: NodeConfig,
  settings: SettingTexts,
  secrets: ClusterSecrets,
): Promise<InitializedNode> {
  const needsPassword = postgresql.firstUserPasswordFile === join(directory, INIT_FILES.password);
  const files: NewConfigFile[] = [
    secretFile(INIT_FILES.secret, secrets.secret),
    secretFile(INIT_FILES.caKey, secrets.caKey),
    secretFile(INIT_FILES.nodeKey, generateTlsKey()),
    ...needsPassword ? [secretFile(INIT_FILES.password, generatePassword())] : [],
    { name: INIT_FILES.caCertificates, text: secrets.caCertificates, readers: "everybody" },
    // Last, because a service may start once it exists. Its pg_hba rules and parameters may hold passwords.
    { name: INIT_FILES.config, text: formatConfigFile(settings), readers: "node" },
  ];
  const account = Deno.uid() === 0 ? nodeAccount(postgresql.osUser) : null;
  await createConfigFiles(directory, files, account);
  const configFile = join(directory, INIT_FILES.config);
  try {
    return { configFile, config: await prepareDataDirectory(configFile), tokens: [] };
  } catch (cause) {
    throw new Error(`${configFile} is written; correct this before you start the node: ${messageOf(cause)}`, { cause });
  }
}

/** The networks and domains that the authority may sign for: those that the operator names, and this node's own. */
function authorityLimits(
  { raft, api, postgresql }: NodeConfig,
  networks: readonly string[],
  domains: readonly string[],
): string[] {
  const advertised = [raft, postgresql, api].map(({ advertise }) => advertise.host);
  const own = [...advertised, ...raft.tlsNames, "localhost"];
  const hasNetworks = !networks.includes("all");
  // If nodes are addressed by host name, the names of later nodes can't be allowed without a domain.
  const hasDomains = domains.length > 0 || (hasNetworks && ipBytes(raft.advertise.host) !== null);
  return [
    ...new Set([
      ...hasNetworks ? [...networks, "127.0.0.0/8"] : [],
      ...domains,
      ...own.filter((host) => ipBytes(host) ? hasNetworks : hasDomains),
    ]),
  ];
}

/**
 * Writes the files of a new cluster's first node. Root is the node's user afterwards.
 *
 * @param networks The addresses that may log in, as pg_hba.conf writes them.
 * @param domains The domains of the names in certificates.
 */
export async function initFirstNode(
  choices: NodeChoices,
  networks: readonly string[],
  domains: readonly string[],
): Promise<InitializedNode> {
  const settings = firstNodeSettings(choices, networks);
  const config = await checkNewNode(settings);
  await makeConfigDirectory(choices.directory);
  const secret = generateClusterSecret();
  const authority = generateAuthority(authorityKeyOf(secret), authorityLimits(config, networks, domains));
  const node = await writeNode(choices.directory, config, settings, {
    secret,
    caCertificates: authority.certificate.toString(),
    caKey: authority.key,
  });
  return { ...node, tokens: await firstJoinTokens(config) };
}

/** Makes the join tokens of a node that is yet to found its cluster; none if it can't give certificates to others. */
export async function firstJoinTokens(config: NodeConfig): Promise<string[]> {
  const pin = await readApiPin(config);
  if (pin === null || config.raft.tlsCaKey === null) return [];
  const secret = await readOwnSecret(config);
  const expiresAtMs = Date.now() + JOIN_TOKEN_LIFETIME_MS;
  const address = config.api.advertise;
  return Array.from({ length: FIRST_TOKENS }, () => createJoinToken({ secret, pin, address, expiresAtMs }));
}

/**
 * Redeems a join token, and writes the files of the new node. Root is the node's user afterwards.
 *
 * @param onNote Called with each new reason to wait, and with what was moved aside.
 */
export async function initJoiningNode(
  given: NodeChoices,
  tokenText: string,
  onNote: (text: string) => Promise<void>,
): Promise<InitializedNode> {
  const { directory, replaces, rewind = false } = given;
  const token = parseJoinToken(tokenText);
  const former = await findReplacedNode(given);
  const isAgain = former !== null;
  // The machine has not moved.
  const place = former && placeSettings(namedPlace(former));
  const choices: NodeChoices = { ...given, settings: { ...place, ...given.settings } };
  // A mistake must not consume the token, so the check runs before the cluster's values are known.
  const config = await checkNewNode(
    joiningNodeSettings(choices, {
      nodeId: 1,
      clusterName: "unknown",
      superuser: "unknown",
      place: {},
      tlsNames: [],
      peers: [formatHostPort(token.address)],
    }),
    isAgain,
  );
  if (rewind && !isAgain) {
    throw new Error(`--rewind needs the former files of ${replaces}, which are not in ${directory}`);
  }
  if (rewind) await (await import("./lost_site.ts")).requireFork(config);
  await makeConfigDirectory(directory);
  // The node's user may be unable to load a module.
  const { resetLocalNode } = isAgain ? await import("./local/rejoin.ts") : {};
  const admission = await redeemJoinToken(token, {
    name: replaces ?? choices.settings["node.name"],
    raftAddress: formatHostPort(config.raft.advertise),
    machine: config.postgresql.managed ? await measureMachine(config) : undefined,
    place: namedPlace(config),
    tlsNames: [...config.raft.tlsNames],
    ...replaces !== undefined && { replacesAs: config.postgresql.managed ? "data" : "witness" },
  }, onNote);
  if (admission.warning) await onNote(`Warning: ${admission.warning}`);
  for (const path of config.postgresql.managed ? Object.values(admission.postgresTls ?? {}) : []) {
    if (await pathExists(path).catch(() => true)) continue;
    await onNote(`Warning: PostgreSQL needs ${path}, as on the other nodes: install it before you start this node`);
  }
  // The first user's password stays: this may be its only copy.
  const aside = await moveConfigFilesAside(
    directory,
    Object.values(INIT_FILES).filter((name) => name !== INIT_FILES.password),
  );
  if (aside) await onNote(`The former configuration is kept in ${aside}: copy settings of your own from there`);
  const node = await writeNode(directory, config, joiningNodeSettings(choices, admission), admission);
  const reset = await resetLocalNode?.(node.config, { secret: null, force: true, rewind });
  for (const line of reset?.lines ?? []) await onNote(line);
  return node;
}

/** The node to be replaced, if it ran in this very directory. Throws if it still runs, or another one is there. */
async function findReplacedNode({ directory, replaces }: NodeChoices): Promise<NodeConfig | null> {
  const file = join(directory, INIT_FILES.config);
  if (replaces === undefined || !await pathExists(file)) return null;
  const { config } = await loadConfigFile(file);
  const { name } = config.node;
  if (name !== replaces) {
    throw new Error(`${file} belongs to ${name}, not to ${replaces}: check the name and the machine`);
  }
  await refuseEjectedDatabase(config);
  for (const address of [config.raft.listen, ...config.postgresql.managed ? [config.postgresql.listen] : []]) {
    if (!await isListening(address, PROBE_TIMEOUT_MS)) continue;
    throw new Error(
      `${name} still listens at ${formatHostPort(address)}: stop its service, or run pgraft stop --postgres`,
    );
  }
  return config;
}

async function refuseUnwritable(directory: string): Promise<void> {
  let nearest = directory;
  while (!await pathExists(nearest).catch(() => true)) nearest = dirname(nearest);
  if (canChange(nearest)) return;
  throw new Error(`This user may not write to ${directory}: run sudo pgraft init, or give --dir DIRECTORY`);
}

/** Throws unless `pgraft init` can write into a directory. Only a replacement may find files there. */
export async function checkInitDirectory(directory: string, isReplacement = false): Promise<void> {
  await refuseUnwritable(directory);
  if (isReplacement) return;
  for (const name of Object.values(INIT_FILES)) {
    const path = join(directory, name);
    if (!await pathExists(path)) continue;
    throw new Error(
      `${path} exists, and pgraft init overwrites nothing: move it away, or give another --dir, or --replace with this node's name`,
    );
  }
}

/** Checks the settings of a new node, and this machine against them. Changes nothing, and opens no file. */
export async function checkNewNode(settings: SettingTexts, mayHaveData = false): Promise<NodeConfig> {
  const config = await configOfSettings(settings);
  const { node, postgresql, cluster } = config;
  if (Deno.uid() === 0) nodeAccount(postgresql.osUser);
  await refuseUnwritable(node.dataDir);
  const traces = [join(node.dataDir, "raft"), ...cluster.adopt ? [] : [join(postgresql.dataDir, "PG_VERSION")]];
  for (const trace of traces) {
    if (mayHaveData || !await pathExists(trace)) continue;
    throw new Error(`${dirname(trace)} holds the data of another node: move it away, or give another --node-data-dir`);
  }
  checkPortsAvailable(config, "init");
  return config;
}
