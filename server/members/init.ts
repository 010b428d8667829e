import { Buffer } from "node:buffer";
import http from "node:http";
import { dirname, join } from "node:path";
import tls from "node:tls";
import * as v from "valibot";
import {
  canChange,
  decodeJson,
  formatHostPort,
  ipBytes,
  isListening,
  isLoopback,
  messageOf,
  parseHostPort,
  pathExists,
  pause,
  systemClock,
  writePrivateFile,
} from "../../base/mod.ts";
import type { Place } from "../../pg/cluster/mod.ts";
import { measureMachine } from "../ha/postgres/resources.ts";
import { type LoadConfigResult, loadConfiguration } from "../platform/config/load.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { formatConfigFile, loadSettingTexts, type SettingTexts } from "../platform/config/report.ts";
import { readFileIfThere } from "../platform/config/secret_file.ts";
import { NODE_SETTINGS } from "../platform/config/settings.ts";
import { formatConfigProblem } from "../platform/config/sources.ts";
import { BOOLEAN_TYPE } from "../platform/config/sections/value_types.ts";
import {
  createConfigFiles,
  makeConfigDirectory,
  moveConfigFilesAside,
  type NewConfigFile,
} from "../platform/os/root_files.ts";
import { authorityKeyOf, generateAuthority, generateTlsKey } from "./certificates.ts";
import { refuseEjectedDatabase } from "./ejected.ts";
import { checkHost, checkPortsAvailable, dropRootPrivileges, nodeAccount, type ValidConfig } from "./host_checks.ts";
import {
  ADMISSION,
  type Admission,
  type AdmissionRequest,
  createJoinToken,
  decryptJoinMessage,
  encryptJoinMessage,
  introduce,
  type JoinToken,
  namedPlace,
  parseJoinToken,
  pinOf,
} from "./join_token.ts";
import { JOIN_RESPONSE, JOIN_TOKEN_LIFETIME_MS } from "./schemas.ts";
import { generateClusterSecret, generatePassword, makeOwnCertificate, readApiPin, readOwnSecret } from "./secret.ts";

/** Together with the first node, these tokens make a cluster of three. */
const FIRST_TOKENS = 2;
export const PORTS = { raft: 7400, api: 8008, postgresql: 5432 } as const;
/** The first node may still be starting. */
const JOIN_TIMEOUT_MS = 120_000;
const CALL_TIMEOUT_MS = 15_000;
const PROBE_TIMEOUT_MS = 1000;
const RETRY_MS = 250;
const MAX_RESPONSE_BYTES = 1024 * 1024;
const RETRIED_STATUSES = [429, 503, 504];
const PROBLEM = v.object({ detail: v.string() });

/** A node that is ready to start. */
export interface InitializedNode {
  readonly configFile: string;
  readonly config: NodeConfig;
  /** Join tokens for further nodes. */
  readonly tokens: readonly string[];
}

type ClusterSecrets = Pick<Admission, "secret" | "caCertificates" | "caKey">;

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
  const { resetLocalNode } = isAgain ? await import("./local_commands.ts") : {};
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

/** What the operator has chosen for a node. */
export interface NodeChoices {
  /** The absolute path of the configuration directory. */
  readonly directory: string;
  /** Where other nodes and clients reach this machine. */
  readonly host: string;
  /** They override the defaults of `pgraft init`. */
  readonly settings: SettingTexts;
  /** Whether the users, databases and pg_hba rules come from a backup. */
  readonly isRestored?: boolean;
  /** The name of the node whose place it takes. */
  readonly replaces?: string;
  /** Whether that node's data is rewound, and not moved aside. */
  readonly rewind?: boolean;
}

/** The files in the configuration directory. */
export const INIT_FILES = {
  config: "pgraft.conf",
  secret: "secret",
  caCertificates: "ca.crt",
  caKey: "ca.key",
  nodeKey: "node.key",
  password: "first_user.password",
} as const;

function hasPostgres({ settings }: NodeChoices): boolean {
  const parsed = BOOLEAN_TYPE.parse(settings["postgresql.managed"] ?? "true");
  return !parsed.ok || parsed.value;
}

function dataDirOf({ settings }: NodeChoices): string {
  return settings["node.data_dir"] ?? NODE_SETTINGS.dataDir.default ?? "";
}

function raftAddressOf({ host, settings }: NodeChoices): string {
  const port = parseHostPort(settings["raft.listen"] ?? "")?.port ?? PORTS.raft;
  return settings["raft.advertise"] ?? formatHostPort({ host, port });
}

/** A node on a further loopback address has the port of the one on 127.0.0.1, so their sockets would collide. */
function sharesMachine(host: string): boolean {
  return host.startsWith("127.") && host !== "127.0.0.1";
}

/** Where a node with this address listens: everywhere, unless it is on loopback. */
export function listenHostFor(host: string): string {
  if (isLoopback(host)) return host;
  return host.includes(":") ? "::" : "0.0.0.0";
}

/** Merges the defaults, the operator's settings, and those that the operator may not change. */
function merge(choices: NodeChoices, defaults: SettingTexts, own: SettingTexts): SettingTexts {
  const { directory, host, settings } = choices;

  const listeners: Record<string, string> = {};
  const fixed: Record<string, string> = {
    ...own,
    "cluster.secret_file": join(directory, INIT_FILES.secret),
    "raft.tls_ca_key": join(directory, INIT_FILES.caKey),
  };
  for (const [section, port] of Object.entries(PORTS)) {
    if (section === "postgresql" && !hasPostgres(choices)) continue;
    listeners[`${section}.listen`] = formatHostPort({ host: listenHostFor(host), port });
    if (section !== "raft" && `${section}.tls_cert` in settings) continue;
    if (section === "postgresql" && settings["postgresql.auto_tls"] === "false") continue;
    fixed[`${section}.tls_cert`] = join(dataDirOf(choices), "node.crt");
    fixed[`${section}.tls_key`] = join(directory, INIT_FILES.nodeKey);
    fixed[`${section}.tls_ca`] = join(directory, INIT_FILES.caCertificates);
  }
  const clash = Object.keys(fixed).find((name) => name in settings);
  if (clash) throw new Error(`pgraft init sets ${clash} itself: leave that flag out`);
  return {
    "node.data_dir": dataDirOf(choices),
    "raft.advertise": raftAddressOf(choices),
    ...listeners,
    ...hasPostgres(choices) && isLoopback(host) && { "postgresql.nodes_per_machine": String(FIRST_TOKENS + 1) },
    ...hasPostgres(choices) && sharesMachine(host) && { "postgresql.public_socket": "false" },
    // The operator's pg_hba rules come first, because the first match counts.
    ...settings,
    ...Object.fromEntries(Object.entries(defaults).filter(([name]) => !(name in settings))),
    ...fixed,
  };
}

/** The settings of the node that bootstraps a cluster, which clients of `networks` may log in to. */
export function firstNodeSettings(choices: NodeChoices, networks: readonly string[]): SettingTexts {
  const user = choices.settings["postgresql.first_user"] ?? "app";
  const database = {
    "postgresql.tune": "true",
    "postgresql.first_user": user,
    "postgresql.first_database": user,
    "postgresql.first_user_password_file": join(choices.directory, INIT_FILES.password),
    ...Object.fromEntries(
      networks.map((network, at) => [`postgresql.hba.clients${at + 1}`, `hostssl all all ${network} scram-sha-256`]),
    ),
  };
  return merge(choices, hasPostgres(choices) && !choices.isRestored ? database : {}, {
    "node.id": "1",
    "cluster.members": `1@${raftAddressOf(choices)}`,
    "cluster.bootstrap_file": join(dataDirOf(choices), "may_bootstrap"),
  });
}

function placeSettings({ zone, site }: Place): SettingTexts {
  return { ...zone && { "node.zone": zone }, ...site && { "node.site": site } };
}

function joiningNodeSettings(
  choices: NodeChoices,
  cluster: Omit<Admission, keyof ClusterSecrets | "attempt">,
): SettingTexts {
  const { superuser, place, tlsNames, postgresTls } = cluster;
  const tls: Record<string, string> = postgresTls === null ? { "postgresql.auto_tls": "false" } : {};
  for (const [kind, path] of Object.entries(postgresTls ?? {})) tls[`postgresql.tls_${kind}`] = path;
  return merge({ ...choices, settings: { ...tls, ...choices.settings, ...placeSettings(place) } }, {
    ...hasPostgres(choices) && { "postgresql.superuser": superuser },
    ...tlsNames.length > 0 && { "raft.tls_names": tlsNames.join(", ") },
  }, {
    "node.id": String(cluster.nodeId),
    ...choices.replaces !== undefined && { "node.name": choices.replaces },
    "cluster.name": cluster.clusterName,
    "cluster.join": cluster.peers.join(", "),
  });
}

type CallOutcome =
  | { readonly kind: "accepted"; readonly message: string }
  | { readonly kind: "retry" | "refused"; readonly why: string };

function outcomeOf(status: number, bytes: Uint8Array): CallOutcome {
  try {
    const body = decodeJson<unknown>(bytes);
    if (status === 200) return { kind: "accepted", ...v.parse(JOIN_RESPONSE, body) };
    const kind = RETRIED_STATUSES.includes(status) ? "retry" : "refused";
    return { kind, why: v.parse(PROBLEM, body).detail };
  } catch {
    return { kind: "retry", why: "The response is incomplete" };
  }
}

function hasPin(certificate: Uint8Array, pin: Uint8Array): boolean {
  try {
    return pinOf(certificate).equals(pin);
  } catch {
    return false;
  }
}

/** `fetch` cannot do this: it hides the certificate, and trusts the system's authorities too. */
async function callPinned({ id, address, pin }: JoinToken, message: string): Promise<CallOutcome> {
  const where = formatHostPort(address);
  const { promise, resolve } = Promise.withResolvers<CallOutcome>();
  const retry = (why: string): void => resolve({ kind: "retry", why });
  const socket = tls.connect({ ...address, rejectUnauthorized: false }, () => {
    if (!hasPin(socket.getPeerCertificate().raw, pin)) {
      return resolve({
        kind: "refused",
        why:
          `${where} does not have the key that the token names, so nothing was sent: check the address, and who is in between`,
      });
    }
    const path = `/v1/join?token_id=${id}&message=${message}`;
    http.request({ createConnection: () => socket, method: "POST", path, headers: { host: where } }, (response) => {
      let received = Buffer.alloc(0);
      response.on("data", (chunk: Buffer) => {
        received = Buffer.concat([received, chunk]);
        if (received.length > MAX_RESPONSE_BYTES) retry("The response is too large");
      });
      response.on("close", () => resolve(outcomeOf(response.statusCode ?? 0, received)));
    }).on("error", (error) => retry(messageOf(error))).end();
  });
  socket.on("error", (error) => retry(messageOf(error)));
  const timer = setTimeout(() => retry("There is no response"), CALL_TIMEOUT_MS);
  try {
    return await promise;
  } finally {
    clearTimeout(timer);
    socket.destroy();
  }
}

/**
 * Redeems a token, and returns what the node needs to join.
 *
 * @param onWait Called with each new reason to wait.
 * @throws {Error} If the member refuses, is not the token's, or does not respond in time.
 */
export async function redeemJoinToken(
  token: JoinToken,
  node: Omit<AdmissionRequest, "attempt" | "nowMs">,
  onWait: (text: string) => Promise<void>,
): Promise<Admission> {
  const where = formatHostPort(token.address);
  const attempt = crypto.randomUUID();
  const clock = systemClock();
  const deadlineMs = clock.nowMs() + JOIN_TIMEOUT_MS;
  let why = "";
  while (clock.nowMs() < deadlineMs) {
    const message = encryptJoinMessage(token.key, { ...node, ...introduce(node.name), attempt });
    const outcome = await callPinned(token, message);
    if (outcome.kind === "accepted") {
      const admission = decryptJoinMessage(token.key, outcome.message);
      if (v.is(ADMISSION, admission) && admission.attempt === attempt) return admission;
      throw new Error(`${where} responded without knowing the token: check the address, and who is in between`);
    }
    if (outcome.kind === "refused") throw new Error(outcome.why);
    if (outcome.why !== why) await onWait(`Waiting for ${where}: ${outcome.why}`);
    why = outcome.why;
    await pause(clock, RETRY_MS);
  }
  throw new Error(
    `${where} did not admit this node (${why}): check that pgraft runs there and that the port is open, then try again`,
  );
}
