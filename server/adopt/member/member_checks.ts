/**
 * Preflight checks of a future member's machine: its directories, ports and programs. They change nothing.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { dirname, join } from "node:path";
import { canWriteDirectory, listNames, messageOf, nullIfSystemError, pathExists } from "../../../base/mod.ts";
import { dataDirParentProblem, findBinaries, PUBLIC_SOCKET_DIR } from "../../../pg/instance/mod.ts";
import { withoutPendingAutoTls } from "../../members/credentials/auto_tls.ts";
import { checkPortsAvailable } from "../../members/local/ports.ts";
import { configOfSettings } from "../../members/local/require_config.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readTlsFiles } from "../../platform/tls/files.ts";
import { verifyTls } from "../../platform/tls/verify.ts";
import { refuseSyncRace } from "../../postgres/binaries.ts";
import { postgresCertificatesOf, validatePostgresSettings } from "../../postgres/options.ts";
import type { Source, StepInput, StepOutput } from "../messages.ts";
import { installationProblems, storageProblems } from "./compatibility.ts";
import { ForeignServer } from "./foreign_server.ts";
import { continueAs } from "./machine.ts";
import type { AdoptionFiles } from "./record.ts";
import { pgraftServiceProblems, usesPgraftService } from "./services.ts";

/** A check either returns its problems or throws one. */
type Check = () => readonly string[] | void | Promise<readonly string[] | void>;

/** Runs a check. Any error is a problem to report, so that the remaining checks still run. */
async function problemsOf(check: Check): Promise<readonly string[]> {
  try {
    const problems = await check();
    return problems ? problems : [];
  } catch (error) {
    return [messageOf(error)];
  }
}

async function nodeDirProblems({ node, postgresql }: NodeConfig): Promise<string[]> {
  const others = (await listNames(node.dataDir)).filter((name) =>
    name !== "lost+found" && join(node.dataDir, name) !== postgresql.dataDir
  );
  return others.length > 0
    ? [`Directory ${node.dataDir} is not empty. Move its contents elsewhere, or specify --node-data-dir`]
    : [];
}

/** Verifies the operator's certificate as routers and standbys will. The source's clients may never have done so. */
async function verifyCertificate({ postgresql, raft }: NodeConfig): Promise<void> {
  const paths = postgresCertificatesOf(postgresql);
  if (paths === null || paths.cert === raft.tlsCert) return;
  const files = { ...paths, section: "postgresql" } as const;
  const name = { host: postgresql.advertise.host, setting: "postgresql.advertise" };
  await verifyTls(files, await readTlsFiles(files), { name, isClientCertificate: false });
}

async function parentDirProblems(dataDir: string): Promise<string[]> {
  if (!await pathExists(dirname(dataDir))) return [];
  const problem = dataDirParentProblem(dataDir);
  return problem === null ? [] : [problem];
}

/** Throws if one of the node's ports is taken, except for those that the source will release. */
function checkPorts(config: NodeConfig, source: Source["kind"]): void {
  switch (source) {
    case "remote":
      // The source holds no port here, so all must be free, as for `pgraft init`.
      return checkPortsAvailable(config, "init");
    case "local":
      // As for `pgraft serve`, PostgreSQL's port may be in use.
      return checkPortsAvailable(config, "serve");
    case "patroni": {
      // Patroni also holds the API's port. Port 0 still tests that the address can be bound.
      const api = { ...config.api, listen: { ...config.api.listen, port: 0 } };
      return checkPortsAvailable({ ...config, api }, "serve");
    }
  }
}

/** Throws if the source's major version is not installed, or its release is unsafe in the synchronous mode. */
async function checkPostgresVersion({ postgresql, cluster }: NodeConfig, major: number): Promise<void> {
  const { version } = await findBinaries(postgresql.binDir, major);
  refuseSyncRace(version, cluster.synchronousMode);
}

/** Validates PostgreSQL's settings, except for the certificates that pgraft has yet to generate. */
async function settingProblems(config: NodeConfig): Promise<string[]> {
  const problems = await validatePostgresSettings(await withoutPendingAutoTls(config));
  return problems.map(({ message }) => message);
}

/** Returns the additional checks for a machine that replicates a remote source. */
function replicaChecks(
  config: NodeConfig,
  { source, server, password, isPrepared }: StepInput<"checkMachine">,
): Check[] {
  if (source.kind !== "remote") return [];
  const { requirements, systemId } = server;
  const { binDir, dataDir } = config.postgresql;
  const { arch } = Deno.build;
  const replicationProblems = async (): Promise<string[]> => {
    const client = new ForeignServer((await findBinaries(binDir)).dir, source.connection, password);
    const output = await client.queryAsClient("IDENTIFY_SYSTEM", { replication: "true" }).catch(messageOf);
    if (output.startsWith(`${systemId}|`)) return [];
    return [
      "Could not open a replication connection to the source server. " +
      `Add a replication rule for this host to its pg_hba.conf. Detail: ${output}`,
    ];
  };
  const architectureProblems = (): string[] => {
    if (requirements.architecture === arch) return [];
    return [
      `The source server runs on ${requirements.architecture}, but this host runs on ${arch}. ` +
      "Migrate with logical replication instead",
    ];
  };

  const checks: Check[] = [
    architectureProblems,
    async () => await installationProblems(requirements, await findBinaries(binDir, requirements.major)),
  ];
  // At a cut-over the base backup has been taken already.
  if (!isPrepared) checks.push(replicationProblems, () => storageProblems(requirements, dataDir));
  return checks;
}

/** Checks a node's future settings against this machine, and reports all problems at once. */
export async function checkMember(
  files: AdoptionFiles,
  input: StepInput<"checkMachine">,
): Promise<StepOutput<"checkMachine">> {
  const { source, server, isPrepared } = input;
  const config = await configOfSettings(input.settings);
  const { postgresql } = config;
  const problems: string[] = [];

  // These checks may need root.
  if (!isPrepared) problems.push(...await problemsOf(() => files.requireUnused()));
  // pg_wal may be a link to another disk. It does not exist before a remote source has been copied.
  const realWalDir = await Deno.realPath(join(postgresql.dataDir, "pg_wal")).catch(nullIfSystemError);
  const walDir = realWalDir ?? postgresql.dataDir;
  const directories = [postgresql.dataDir, walDir, ...server.requirements.tablespaces.map(({ location }) => location)];
  if (await usesPgraftService(files.directory)) {
    problems.push(...await problemsOf(() => pgraftServiceProblems(postgresql.osUser, directories)));
  }

  // The others must see the machine as the node's user will.
  continueAs(postgresql.osUser);
  const checks: Check[] = [
    () => isPrepared ? [] : nodeDirProblems(config),
    () => parentDirProblems(postgresql.dataDir),
    () => checkPorts(config, source.kind),
    () => checkPostgresVersion(config, server.requirements.major),
    () => settingProblems(config),
    () => verifyCertificate(config),
    ...replicaChecks(config, input),
  ];
  for (const check of checks) problems.push(...await problemsOf(check));

  return {
    // IPv6 link-local addresses are left out.
    addresses: Deno.networkInterfaces().map(({ address }) => address).filter((address) => !address.startsWith("fe80:")),
    routerAddress: (await lookup(postgresql.advertise.host)).address,
    hasPublicSocket: canWriteDirectory(PUBLIC_SOCKET_DIR),
    problems: [...new Set(problems)],
  };
}
