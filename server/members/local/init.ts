/**
 * `pgraft init`: writes the configuration, secrets and certificate of a new node. The first node generates the
 * cluster's secrets, and a joining node gets them for a join token. Checks come first, so that a mistake leaves no
 * files behind and does not use up the token.
 *
 * @module
 */
import { dirname, join } from "node:path";
import {
  canWriteDirectory,
  formatHostPort,
  ipBytes,
  isListening,
  messageOf,
  nullIfSystemError,
  pathExists,
  writePrivateFile,
} from "../../../base/mod.ts";
import { measureMachine } from "../../ha/postgres/resources.ts";
import { type LoadConfigResult, loadConfiguration, type ValidConfig } from "../../platform/config/load.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { formatConfigFile, loadSettingTexts, type SettingTexts } from "../../platform/config/setting_texts.ts";
import { readConfigFileIfExists } from "../../platform/config/secret_file.ts";
import { formatConfigProblem } from "../../platform/config/sources.ts";
import {
  createConfigDirectory,
  createConfigFiles,
  moveConfigFilesAside,
  type NewConfigFile,
} from "../../platform/os/root_files.ts";
import { namedPlace } from "../admission_checks.ts";
import type { Admission } from "../admission_messages.ts";
import { deriveCaKey, generateCa, generateTlsKey } from "../credentials/certificates.ts";
import { ensureNodeCertificate, readApiPin } from "../credentials/node_certificate.ts";
import { refuseEjectedDatabase } from "./ejected.ts";
import { checkHost } from "./host_checks.ts";
import { createJoinToken, type JoinToken, parseJoinToken } from "../credentials/join_token.ts";
import {
  type ClusterSecrets,
  FIRST_TOKENS,
  firstNodeSettings,
  INIT_FILES,
  joiningNodeSettings,
  type NodeChoices,
  placeSettings,
} from "./init_settings.ts";
import { redeemJoinToken } from "./join_client.ts";
import { checkPortsAvailable } from "./ports.ts";
import { dropRootPrivileges, nodeAccount } from "./privileges.ts";
import { JOIN_TOKEN_LIFETIME_MS } from "../schemas.ts";
import { generateClusterSecret, generatePassword, readLocalSecret } from "../credentials/secret.ts";

const PROBE_TIMEOUT_MS = 1000;
/** Stands in for the values that a joining node learns only when it is admitted. */
const UNKNOWN_CLUSTER = { nodeId: 1, clusterName: "unknown", superuser: "unknown", place: {}, tlsNames: [] };

/** A node that is ready to start. */
export interface InitializedNode {
  readonly configFile: string;
  readonly config: NodeConfig;
  /** Join tokens for further nodes. */
  readonly tokens: readonly string[];
}

/** Returns a configuration, or throws its errors. Without `withOrigins` they do not say where each setting is from. */
export function requireValidConfig(loaded: LoadConfigResult, { withOrigins = false } = {}): ValidConfig {
  if (loaded.ok) return loaded;
  throw new Error(loaded.errors.map((error) => withOrigins ? formatConfigProblem(error) : error.message).join("; "));
}

/** Loads a node's file, ignoring the environment. */
export async function loadConfigFile(configFile: string): Promise<ValidConfig> {
  const loaded = await loadConfiguration({ args: ["--config", configFile], env: {}, readFile: readConfigFileIfExists });
  return requireValidConfig(loaded, { withOrigins: true });
}

/** Builds a configuration from setting texts. Throws if they are invalid. */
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
  await ensureNodeCertificate(config);
  return requireValidConfig(await checkHost(loaded, { withSecrets: false }), { withOrigins: true }).config;
}

/** Writes a node's configuration directory, and prepares its data directory. */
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
  ];
  if (needsPassword) files.push(secretFile(INIT_FILES.password, generatePassword()));
  files.push(
    { name: INIT_FILES.caCertificates, text: secrets.caCertificates, readers: "everybody" },
    // Last, because a service may start once it exists. Its pg_hba rules and parameters may hold passwords.
    { name: INIT_FILES.config, text: formatConfigFile(settings), readers: "node" },
  );
  const account = Deno.uid() === 0 ? nodeAccount(postgresql.osUser) : null;
  await createConfigFiles(directory, files, account);
  const configFile = join(directory, INIT_FILES.config);
  try {
    return { configFile, config: await prepareDataDirectory(configFile), tokens: [] };
  } catch (cause) {
    throw new Error(`${configFile} is written; correct this before you start the node: ${messageOf(cause)}`, { cause });
  }
}

/**
 * The name constraints of a new CA: the networks and domains that the operator has listed, and this node's own hosts.
 */
function caNameConstraints(
  { raft, api, postgresql }: NodeConfig,
  networks: readonly string[],
  domains: readonly string[],
): string[] {
  const advertised = [raft, postgresql, api].map(({ advertise }) => advertise.host);
  const ownHosts = [...advertised, ...raft.tlsNames, "localhost"];
  const hasNetworks = !networks.includes("all");

  // If nodes are addressed by host name, the names of later nodes can't be allowed without a domain.
  const hasDomains = domains.length > 0 || (hasNetworks && ipBytes(raft.advertise.host) !== null);

  const allowedNetworks = hasNetworks ? [...networks, "127.0.0.0/8"] : [];
  // One constraint excludes all other names of its kind, so add a host only if its kind is constrained anyway.
  const allowedHosts = ownHosts.filter((host) => ipBytes(host) ? hasNetworks : hasDomains);
  return [...new Set([...allowedNetworks, ...domains, ...allowedHosts])];
}

/**
 * Writes the files of a new cluster's first node. It drops root privileges.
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
  await createConfigDirectory(choices.directory);
  const secret = generateClusterSecret();
  const ca = generateCa(deriveCaKey(secret), caNameConstraints(config, networks, domains));
  const node = await writeNode(choices.directory, config, settings, {
    secret,
    caCertificates: ca.certificate.toString(),
    caKey: ca.key,
  });
  return { ...node, tokens: await firstJoinTokens(config) };
}

/** Creates join tokens for a node that has yet to bootstrap its cluster; none if it has no CA key to pass on. */
export async function firstJoinTokens(config: NodeConfig): Promise<string[]> {
  const pin = await readApiPin(config);
  if (pin === null || config.raft.tlsCaKey === null) return [];
  const secret = await readLocalSecret(config);
  const expiresAtMs = Date.now() + JOIN_TOKEN_LIFETIME_MS;
  const address = config.api.advertise;
  return Array.from({ length: FIRST_TOKENS }, () => createJoinToken({ secret, pin, address, expiresAtMs }));
}

/**
 * Redeems a join token, and writes the files of the new node. It drops root privileges.
 *
 * @param onNote Called with each new reason to wait, and with what was moved aside.
 */
export async function initJoiningNode(
  requested: NodeChoices,
  tokenText: string,
  onNote: (text: string) => Promise<void>,
): Promise<InitializedNode> {
  const { directory, replaces, rewind = false } = requested;
  const token = parseJoinToken(tokenText);
  const former = await findReplacedNode(requested);
  const isInPlace = former !== null;

  // A node that is replaced on the same machine keeps its failure domains.
  const place = former && placeSettings(namedPlace(former));
  const choices: NodeChoices = { ...requested, settings: { ...place, ...requested.settings } };
  // A mistake must not use up the token, so check the settings with placeholders for the cluster's values.
  const placeholders = { ...UNKNOWN_CLUSTER, peers: [formatHostPort(token.address)] };
  const config = await checkNewNode(joiningNodeSettings(choices, placeholders), { mayHaveData: isInPlace });
  if (rewind && !isInPlace) {
    throw new Error(`--rewind needs the former files of ${replaces}, which are not in ${directory}`);
  }

  if (rewind) {
    const { requireFork } = await import("../lost_site.ts");
    await requireFork(config);
  }

  await createConfigDirectory(directory);
  // Import this before root privileges are dropped: the node's user may be unable to read the module.
  const rejoin = isInPlace ? await import("./rejoin.ts") : null;

  const admission = await requestAdmission(token, choices, config, onNote);

  // The first user's password stays: this may be its only copy.
  const aside = await moveConfigFilesAside(
    directory,
    Object.values(INIT_FILES).filter((name) => name !== INIT_FILES.password),
  );
  if (aside) await onNote(`The former configuration is kept in ${aside}: copy settings of your own from there`);
  const node = await writeNode(directory, config, joiningNodeSettings(choices, admission), admission);
  if (rejoin !== null) {
    const { lines } = await rejoin.resetLocalNode(node.config, { secret: null, force: true, rewind });
    for (const line of lines) await onNote(line);
  }
  return node;
}

/** Redeems the token, and warns about anything that the operator must do before starting the node. */
async function requestAdmission(
  token: JoinToken,
  { replaces, settings }: NodeChoices,
  config: NodeConfig,
  onNote: (text: string) => Promise<void>,
): Promise<Admission> {
  const { managed } = config.postgresql;
  const kind = managed ? "data" : "witness";
  const admission = await redeemJoinToken(token, {
    name: replaces ?? settings["node.name"],
    raftAddress: formatHostPort(config.raft.advertise),
    machine: managed ? await measureMachine(config) : undefined,
    place: namedPlace(config),
    tlsNames: [...config.raft.tlsNames],
    replacesAs: replaces === undefined ? undefined : kind,
  }, onNote);

  if (admission.warning) await onNote(`Warning: ${admission.warning}`);
  if (!managed) return admission;
  for (const path of Object.values(admission.postgresTls ?? {})) {
    if (await mayExist(path)) continue;
    await onNote(`Warning: PostgreSQL needs ${path}, as on the other nodes: install it before you start this node`);
  }
  return admission;
}

/** Whether a path exists, or cannot be examined by this user. */
async function mayExist(path: string): Promise<boolean> {
  return await pathExists(path).catch(nullIfSystemError) ?? true;
}

/**
 * Loads the node to be replaced, if it ran in this directory. Throws if it is still running, or is a different node.
 */
async function findReplacedNode({ directory, replaces }: NodeChoices): Promise<NodeConfig | null> {
  const file = join(directory, INIT_FILES.config);
  if (replaces === undefined || !await pathExists(file)) return null;
  const { config } = await loadConfigFile(file);
  const { name } = config.node;
  if (name !== replaces) {
    throw new Error(`${file} belongs to ${name}, not to ${replaces}: check the name and the machine`);
  }

  await refuseEjectedDatabase(config);

  const addresses = [config.raft.listen];
  if (config.postgresql.managed) addresses.push(config.postgresql.listen);
  for (const address of addresses) {
    if (!await isListening(address, PROBE_TIMEOUT_MS)) continue;
    throw new Error(
      `${name} still listens at ${formatHostPort(address)}: stop its service, or run pgraft stop --postgres`,
    );
  }
  return config;
}

async function refuseUnwritable(directory: string): Promise<void> {
  let nearest = directory;
  while (!await mayExist(nearest)) nearest = dirname(nearest);
  if (canWriteDirectory(nearest)) return;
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
export async function checkNewNode(settings: SettingTexts, { mayHaveData = false } = {}): Promise<NodeConfig> {
  const config = await configOfSettings(settings);
  const { node, postgresql, cluster } = config;
  if (Deno.uid() === 0) nodeAccount(postgresql.osUser);
  await refuseUnwritable(node.dataDir);
  const dataMarkers = [join(node.dataDir, "raft")];
  if (!cluster.adopt) dataMarkers.push(join(postgresql.dataDir, "PG_VERSION"));
  for (const marker of dataMarkers) {
    if (mayHaveData || !await pathExists(marker)) continue;
    throw new Error(`${dirname(marker)} holds the data of another node: move it away, or give another --node-data-dir`);
  }

  checkPortsAvailable(config, "init");
  return config;
}
