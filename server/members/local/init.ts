/**
 * `pgraft init`: writes the configuration, secrets and certificate of a new node. The first node generates the
 * cluster's secrets, and a joining node gets them for a join token. Checks come first, so that a mistake leaves no
 * files behind and does not use up the token.
 *
 * @module
 */
import { formatHostPort, ipBytes } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { namedPlace, placeSettings, toPlace } from "../../platform/config/place.ts";
import { createConfigDirectory, mayExist, moveConfigFilesAside } from "../../platform/os/root_files.ts";
import { measureMachine } from "../../postgres/tuning.ts";
import type { Admission } from "../admission_messages.ts";
import { deriveCaKey, generateCa } from "../credentials/certificates.ts";
import { createJoinToken, type JoinToken, parseJoinToken } from "../credentials/join_token.ts";
import { readApiPin } from "../credentials/node_certificate.ts";
import { generateClusterSecret, readLocalSecret } from "../credentials/secret.ts";
import { JOIN_TOKEN_LIFETIME_MS } from "../schemas.ts";
import { checkNewNode, findReplacedNode } from "./init_checks.ts";
import { type InitializedNode, writeNode } from "./init_files.ts";
import {
  defaultNodeName,
  FIRST_TOKENS,
  firstNodeSettings,
  INIT_FILES,
  joiningNodeSettings,
  type NodeChoices,
} from "./init_settings.ts";
import { redeemJoinToken } from "./join_client.ts";

/** Stands in for the values that a joining node learns only when it is admitted. */
const UNKNOWN_CLUSTER = { nodeId: 1, clusterName: "unknown", superuser: "unknown", place: {}, tlsNames: [] };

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
  const restrictsAddresses = !networks.includes("all");

  // Without a listed domain, names can be restricted only if the nodes use IP addresses. Otherwise the CA could not
  // sign for the host names of later nodes.
  const usesIpAddresses = ipBytes(raft.advertise.host) !== null;
  const restrictsNames = domains.length > 0 || (restrictsAddresses && usesIpAddresses);

  const allowedNetworks = restrictsAddresses ? [...networks, "127.0.0.0/8"] : [];
  // One constraint excludes all other names of its kind, so add a host only if its kind is constrained anyway.
  const allowedHosts = ownHosts.filter((host) => ipBytes(host) ? restrictsAddresses : restrictsNames);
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
  const name = defaultNodeName(choices, Deno.hostname());
  const settings = { ...firstNodeSettings(choices, networks) };
  if (name !== undefined) settings["node.name"] ??= name;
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

  // A node that is replaced on the same machine keeps its zone and site. Only the cluster knows its current role.
  const place = former && placeSettings(toPlace({ zone: former.node.zone, site: former.node.site }));
  const choices: NodeChoices = { ...requested, settings: { ...place, ...requested.settings } };
  // A mistake must not use up the token, so check the settings with placeholders for the cluster's values.
  const placeholders = { ...UNKNOWN_CLUSTER, peers: [formatHostPort(token.address)] };
  const config = await checkNewNode(joiningNodeSettings(choices, placeholders), { mayHaveData: isInPlace });
  if (rewind) {
    if (!isInPlace) {
      throw new Error(`--rewind requires the existing files of ${replaces}, which were not found in ${directory}`);
    }
    const { requireFork } = await import("../fork.ts");
    await requireFork(config);
  }

  await createConfigDirectory(directory);
  // Import this before root privileges are dropped: the node's user may be unable to read the module.
  const rejoin = isInPlace ? await import("./rejoin.ts") : null;

  // This uses up the token, so every check that can run without the cluster must come before it.
  const admission = await requestAdmission(token, choices, config, onNote);
  for (const warning of await admissionWarnings(admission, config)) await onNote(`Warning: ${warning}`);

  // The first user's password stays: this may be its only copy.
  const aside = await moveConfigFilesAside(
    directory,
    Object.values(INIT_FILES).filter((name) => name !== INIT_FILES.password),
  );
  if (aside) await onNote(`The previous configuration was moved to ${aside}. Copy any custom settings from there`);
  // This drops root privileges, so the rest runs as the node's user.
  const node = await writeNode(directory, config, joiningNodeSettings(choices, admission), admission);
  // Move the former data aside, or have it rewound. `force` is safe, because the cluster has just accepted the replacement.
  if (rejoin !== null) {
    const { lines } = await rejoin.resetLocalNode(node.config, { secret: null, force: true, rewind });
    for (const line of lines) await onNote(line);
  }
  return node;
}

/** Describes this node to the cluster, and redeems the token. */
async function requestAdmission(
  token: JoinToken,
  choices: NodeChoices,
  config: NodeConfig,
  onNote: (text: string) => Promise<void>,
): Promise<Admission> {
  const { replaces, settings } = choices;
  const { managed } = config.postgresql;
  const kind = managed ? "database" : "witness";
  return await redeemJoinToken(token, {
    name: replaces ?? settings["node.name"],
    preferredName: defaultNodeName(choices, Deno.hostname()),
    raftAddress: formatHostPort(config.raft.advertise),
    machine: managed ? await measureMachine(config) : undefined,
    place: namedPlace(config),
    tlsNames: [...config.raft.tlsNames],
    replacesAs: replaces === undefined ? undefined : kind,
  }, onNote);
}

/** Lists what the operator should know or do before starting the admitted node. */
async function admissionWarnings({ warning, postgresTls }: Admission, config: NodeConfig): Promise<string[]> {
  const warnings = warning ? [warning] : [];
  if (!config.postgresql.managed || !postgresTls) return warnings;
  for (const path of Object.values(postgresTls)) {
    if (await mayExist(path)) continue;
    warnings.push(
      `PostgreSQL requires the TLS file ${path}, as on the other nodes. Install it before you start this node`,
    );
  }
  return warnings;
}
