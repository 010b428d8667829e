import { join } from "node:path";
import {
  formatHostPort,
  ipBytes,
  messageOf,
  present,
  writePrivateFile,
} from "../../base/mod.ts";
import {
  formatConfigFile,
  formatConfigProblem,
  type LoadConfigResult,
  loadConfiguration,
  type NodeConfig,
  readFileIfThere,
  type SettingTexts,
} from "../config/mod.ts";
import {
  type Admission,
  authorityKeyOf,
  createJoinToken,
  generateAuthority,
  generateTlsKey,
  JOIN_TOKEN_LIFETIME_MS,
  parseJoinToken,
  readApiPin,
  redeemJoinToken,
} from "../join/mod.ts";
import {
  checkHost,
  dropRootPrivileges,
  generateClusterSecret,
  makeOwnCertificate,
  nodeAccount,
  type ValidConfig,
} from "../node/mod.ts";
import {
  createConfigFiles,
  makeConfigDirectory,
  type NewConfigFile,
} from "../os_user/mod.ts";
import { checkNewNode } from "./checks.ts";
import {
  firstNodeSettings,
  INIT_FILES,
  joiningNodeSettings,
  type NodeChoices,
} from "./settings.ts";

/** A node that is ready to start. */
export interface InitializedNode {
  readonly configFile: string;
  readonly config: NodeConfig;
  /** Join tokens for further nodes. */
  readonly tokens: readonly string[];
}

/** With the first node they make a cluster of three. */
const FIRST_TOKENS = 2;

type ClusterSecrets = Pick<Admission, "secret" | "caCertificates" | "caKey">;

function valid(loaded: LoadConfigResult): ValidConfig {
  if (loaded.ok) return loaded;
  throw new Error(loaded.errors.map(formatConfigProblem).join("; "));
}

function secretFile(name: string, text: string): NewConfigFile {
  return { name, text: `${text.trim()}\n`, readers: "node" };
}

/** Creates the data directory and the certificate. The node's user owns that directory, so root becomes that user before it writes there. */
export async function prepareDataDirectory(
  configFile: string,
): Promise<NodeConfig> {
  const loaded = valid(
    await loadConfiguration({
      args: ["--config", configFile],
      env: {},
      readFile: readFileIfThere,
    }),
  );
  const { config } = loaded;
  if (Deno.uid() === 0) await dropRootPrivileges(loaded, { runs: true });
  await Deno.mkdir(config.node.dataDir, { recursive: true, mode: 0o700 });
  const { bootstrapFile } = config.cluster;
  if (bootstrapFile !== null) await writePrivateFile(bootstrapFile, "");
  await makeOwnCertificate(config);
  return valid(await checkHost(loaded, { withSecrets: false })).config;
}

async function writeNode(
  directory: string,
  { postgresql }: NodeConfig,
  settings: SettingTexts,
  secrets: ClusterSecrets,
): Promise<InitializedNode> {
  const needsPassword =
    postgresql.firstUserPasswordFile === join(directory, INIT_FILES.password);
  const files: NewConfigFile[] = [
    secretFile(INIT_FILES.secret, secrets.secret),
    secretFile(INIT_FILES.caKey, secrets.caKey),
    secretFile(INIT_FILES.nodeKey, generateTlsKey()),
    ...needsPassword
      ? [secretFile(INIT_FILES.password, generateClusterSecret())]
      : [],
    {
      name: INIT_FILES.caCertificates,
      text: secrets.caCertificates,
      readers: "everybody",
    },
    // Last, because a service may start once it exists. Its pg_hba rules and parameters may hold passwords.
    {
      name: INIT_FILES.config,
      text: formatConfigFile(settings),
      readers: "node",
    },
  ];
  const account = Deno.uid() === 0 ? nodeAccount(postgresql.osUser) : null;
  await createConfigFiles(directory, files, account);
  const configFile = join(directory, INIT_FILES.config);
  try {
    return {
      configFile,
      config: await prepareDataDirectory(configFile),
      tokens: [],
    };
  } catch (cause) {
    throw new Error(
      `${configFile} is written; correct this before you start the node: ${
        messageOf(cause)
      }`,
      { cause },
    );
  }
}

/** The networks and domains that the authority may sign for: those that the operator names, and this node's own. */
function authorityLimits(
  { raft, api, postgresql }: NodeConfig,
  networks: readonly string[],
  domains: readonly string[],
): string[] {
  const advertised = [raft, postgresql, api].map(({ advertise }) =>
    advertise.host
  );
  const own = [...advertised, ...raft.tlsNames, "localhost"];
  const hasNetworks = !networks.includes("all");
  // If the nodes go by names, those of later nodes are unknown without a domain.
  const hasDomains = domains.length > 0 ||
    (hasNetworks && ipBytes(raft.advertise.host) !== null);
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
 * @param choices The node.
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
  const authority = generateAuthority(
    authorityKeyOf(secret),
    authorityLimits(config, networks, domains),
  );
  const node = await writeNode(choices.directory, config, settings, {
    secret,
    caCertificates: authority.certificate.toString(),
    caKey: authority.key,
  });
  const address = config.api.advertise;
  const pin = present(
    await readApiPin(config),
    "a certificate in tls_cert of [api]",
  );
  const expiresAtMs = Date.now() + JOIN_TOKEN_LIFETIME_MS;
  const tokens = Array.from(
    { length: FIRST_TOKENS },
    () => createJoinToken({ secret, pin, address, expiresAtMs }),
  );
  return { ...node, tokens };
}

/**
 * Uses a join token up, and writes the files of the new node. Root is the node's user afterwards.
 *
 * @param choices The node.
 * @param tokenText The token.
 * @param onWait Called with each new reason to wait.
 */
export async function initJoiningNode(
  choices: NodeChoices,
  tokenText: string,
  onWait: (text: string) => Promise<void>,
): Promise<InitializedNode> {
  const token = parseJoinToken(tokenText);
  // A mistake must not cost the token, so the check runs before the cluster's values are known.
  const config = await checkNewNode(joiningNodeSettings(choices, {
    nodeId: 1,
    clusterName: "unknown",
    superuser: "unknown",
    tlsNames: [],
    peers: [formatHostPort(token.address)],
  }));
  await makeConfigDirectory(choices.directory);
  const admission = await redeemJoinToken(token, {
    name: choices.settings["node.name"],
    raftAddress: formatHostPort(config.raft.advertise),
  }, onWait);
  const settings = joiningNodeSettings(choices, admission);
  return await writeNode(choices.directory, config, settings, admission);
}
