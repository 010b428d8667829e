/**
 * Preflight checks of a future member's machine: its directories, ports, programs and network. They change nothing.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { dirname, join } from "node:path";
import {
  canWriteDirectory,
  formatHostPort,
  listNames,
  messageOf,
  nullIfSystemError,
  pathExists,
  systemClock,
} from "../../../base/mod.ts";
import { dataDirParentProblem, findBinaries, PUBLIC_SOCKET_DIR } from "../../../pg/instance/mod.ts";
import { refuseSyncRace } from "../../ha/postgres/sync_race.ts";
import { postgresCertificatesOf, validatePostgresSettings } from "../../ha/postgres/options.ts";
import { checkPortsAvailable } from "../../members/local/ports.ts";
import { configOfSettings } from "../../members/local/init.ts";
import { withoutPendingAutoTls } from "../../members/credentials/node_certificate.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { HTTP_LISTENER_LIMITS } from "../../platform/http/connection_table.ts";
import { listenHttp1 } from "../../platform/http/http1.ts";
import { readTlsFiles } from "../../platform/tls/files.ts";
import { verifyTls } from "../../platform/tls/verify.ts";
import { installationProblems, storageProblems } from "./compatibility.ts";
import { continueAs, ForeignServer, waitOnMember } from "./machine.ts";
import type { StepInput, StepOutput } from "../messages.ts";
import type { AdoptionFiles } from "./record.ts";
import { pgraftServiceProblems, usesPgraftService } from "./services.ts";

const CONNECTIVITY_TIMEOUT_MS = 30_000;
const CALL_TIMEOUT_MS = 3000;

/** A check either returns its problems or throws one. */
type Check = () => readonly string[] | void | Promise<readonly string[] | void>;

async function nodeDirProblems({ node, postgresql }: NodeConfig): Promise<string[]> {
  const others = (await listNames(node.dataDir)).filter((name) =>
    name !== "lost+found" && join(node.dataDir, name) !== postgresql.dataDir
  );
  return others.length > 0 ? [`${node.dataDir} is not empty: move its content away, or give --node-data-dir`] : [];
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

/** Returns the additional checks for a machine that replicates a remote source. */
function replicaChecks(
  config: NodeConfig,
  { source, server: { needs, systemId }, password, isPrepared }: StepInput<"check">,
): Check[] {
  if (source.kind !== "remote") return [];
  const { binDir, dataDir } = config.postgresql;
  const { arch } = Deno.build;
  const replicationProblems = async (): Promise<string[]> => {
    const server = new ForeignServer((await findBinaries(binDir)).dir, source.connection, password);
    const output = await server.queryAsClient("IDENTIFY_SYSTEM", { replication: "true" }).catch(messageOf);
    if (output.startsWith(`${systemId}|`)) return [];
    return [
      `The source does not let this machine copy it: add a rule for replication to its pg_hba.conf. It said: ${output}`,
    ];
  };
  const architectureProblems = (): string[] => {
    if (needs.architecture === arch) return [];
    return [`The source runs on ${needs.architecture} and this machine on ${arch}: move in with a subscription`];
  };

  const checks: Check[] = [
    architectureProblems,
    async () => await installationProblems(needs, await findBinaries(binDir, needs.major)),
  ];
  // At a cut-over the base backup has been taken already.
  if (!isPrepared) checks.push(replicationProblems, () => storageProblems(needs, dataDir));
  return checks;
}

/** Checks a node's future settings against this machine, and reports all problems at once. */
export async function checkMember(files: AdoptionFiles, input: StepInput<"check">): Promise<StepOutput<"check">> {
  const { source, server, isPrepared } = input;
  const config = await configOfSettings(input.settings);
  const { postgresql, cluster, api } = config;
  const problems: string[] = [];
  const run = async (check: Check): Promise<void> => {
    try {
      const reported = await check();
      if (reported) problems.push(...reported);
    } catch (error) {
      problems.push(messageOf(error));
    }
  };

  // These checks may need root.
  if (!isPrepared) await run(() => files.requireUnused());
  const walDir = await Deno.realPath(join(postgresql.dataDir, "pg_wal")).catch(nullIfSystemError) ?? postgresql.dataDir;
  const directories = [postgresql.dataDir, walDir, ...server.needs.tablespaces.map(({ location }) => location)];
  if (await usesPgraftService(files.directory)) await run(() => pgraftServiceProblems(postgresql.osUser, directories));

  // The others must see the machine as the node's user will.
  continueAs(postgresql.osUser);
  // Patroni still holds the API's port.
  const ports = source.kind === "patroni" ? { ...config, api: { ...api, listen: { ...api.listen, port: 0 } } } : config;
  const checks: Check[] = [
    () => isPrepared ? [] : nodeDirProblems(config),
    () => parentDirProblems(postgresql.dataDir),
    () => checkPortsAvailable(ports, source.kind === "remote" ? "init" : "serve"),
    async () =>
      refuseSyncRace((await findBinaries(postgresql.binDir, server.needs.major)).version, cluster.synchronousMode),
    async () => (await validatePostgresSettings(await withoutPendingAutoTls(config))).map(({ message }) => message),
    () => verifyCertificate(config),
    ...replicaChecks(config, input),
  ];
  for (const check of checks) await run(check);

  return {
    addresses: Deno.networkInterfaces().map(({ address }) => address).filter((address) => !address.startsWith("fe80:")),
    routerAddress: (await lookup(postgresql.advertise.host)).address,
    hasPublicSocket: canWriteDirectory(PUBLIC_SOCKET_DIR),
    problems: [...new Set(problems)],
  };
}

/**
 * Verifies that all members can reach each other on the Raft port, which the source did not use. Otherwise a firewall
 * would be noticed only after the point of no return.
 *
 * All members run this concurrently. Each calls the others, and keeps listening until all of them have called it.
 */
export async function checkConnectivity({ id, settings }: StepInput<"meet">): Promise<void> {
  const { node, cluster, raft, postgresql } = await configOfSettings(settings);
  continueAs(postgresql.osUser);
  const others = cluster.members.filter((member) => member.id !== node.id);
  const expectedCalls = new Set(others.map((member) => `/${id}/${member.id}`));
  const server = await listenHttp1({
    where: raft.listen,
    limits: HTTP_LISTENER_LIMITS,
    clock: systemClock(),
    handler: ({ url }) => {
      expectedCalls.delete(new URL(url).pathname);
      return new Response(`${id}/${node.id}`, { headers: { connection: "close" } });
    },
  });
  try {
    await Promise.all(others.map((member) => {
      const address = formatHostPort(member.address);
      return waitOnMember(`an answer from ${address}; open that port between the members`, async () => {
        const response = await fetch(`http://${address}/${id}/${node.id}`, {
          signal: AbortSignal.timeout(CALL_TIMEOUT_MS),
        });
        return await response.text() === `${id}/${member.id}`;
      }, CONNECTIVITY_TIMEOUT_MS);
    }));
    await waitOnMember(
      `the others to reach port ${raft.listen.port}`,
      () => expectedCalls.size === 0,
      CONNECTIVITY_TIMEOUT_MS,
    );
  } finally {
    await server.shutdown();
  }
}
