/**
 * `pgraft router init`: tests a router token against the cluster, and writes the files of `pgraft-router.service`.
 * It changes nothing in the cluster. The token is sent only to a node whose certificate the pinned CA has issued.
 *
 * @module
 */
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { join } from "node:path";
import tls from "node:tls";
import * as v from "valibot";
import {
  decodeJson,
  formatHostPort,
  type HostPort,
  messageOf,
  type OsAccount,
  parseHostPort,
  present,
  quoteShellWord,
  readBounded,
  restoreNodeTlsDefaults,
  systemClock,
  writePrivateFile,
} from "../../../base/mod.ts";
import { matchHbaAddress, type ParsedHbaRule, parseHba } from "../../../pg/protocol/mod.ts";
import { chownToAccount, createConfigDirectory } from "../../platform/os/root_files.ts";
import { LEVELS } from "../../platform/state/level.ts";
import { LocalNetworks } from "../data_path/local_networks.ts";
import type { RouterUpdate, SentRoutes } from "../router_update.ts";
import { CA_RESPONSE, type RouterPoll } from "../schemas.ts";
import { formatAdmitCommand } from "../unadmitted.ts";
import { describeFailure, NodeClient } from "./node_client.ts";
import { caPinOf, parseRouterToken, type RouterToken } from "./token.ts";

const TIMEOUT_MS = 5000;
const MAX_CA_BYTES = 64 * 1024;

/** What a node has responded to the token. */
interface Contact {
  /** The CA of the API, as PEM; null if the token pins none. */
  readonly ca: string | null;
  readonly routes: SentRoutes;
}

/**
 * Writes the router's files, replacing earlier ones. Returns warnings about what would keep clients from logging in.
 *
 * @param reader The user that runs the router, if root sets it up for another.
 * @throws {Error} If no node accepts the token. Nothing is written then.
 */
export async function initRouter(tokenText: string, directory: string, reader: OsAccount | null): Promise<string[]> {
  const token = parseRouterToken(tokenText);
  const { ca, routes } = await contactCluster(token);
  // The token may be older than the membership.
  const { protocol } = new URL(present(token.apis[0], "a node's URL"));
  const warnings = await Promise.all([
    ...routes.membership.apis.map((api) => checkApi(`${protocol}//${api}`, token, ca)),
    ...routes.table.servers.map((server) => checkServer(server, routes)),
  ]);

  await createConfigDirectory(directory);
  const environment = [`PGRAFT_ROUTER_API=${token.apis.join(",")}`];
  if (ca !== null) {
    const caFile = join(directory, "ca.crt");
    await writePrivateFile(caFile, ca);
    await Deno.chmod(caFile, 0o644);
    environment.push(`PGRAFT_ROUTER_CA_FILE=${quoteShellWord(caFile)}`);
  }
  const tokenFile = join(directory, "token");
  await writePrivateFile(tokenFile, `${token.apiToken}\n`);
  if (reader) {
    chownToAccount(tokenFile, { ...reader, uid: 0 });
    await Deno.chmod(tokenFile, 0o640);
  }
  await writePrivateFile(join(directory, "cluster.env"), `${environment.join("\n")}\n`);
  return [...new Set(warnings)].filter((warning) => warning !== null);
}

/** Tries the token's nodes in turn. */
async function contactCluster(token: RouterToken): Promise<Contact> {
  const failures: { api: string; reason: string }[] = [];
  for (const api of token.apis) {
    try {
      const ca = token.caPin === null ? null : await fetchPinnedCa(api, token.caPin);
      return { ca, routes: await fetchRoutes(api, token, ca) };
    } catch (error) {
      failures.push({ api, reason: describeFailure(error) });
    }
  }
  const reasons = [...Map.groupBy(failures, ({ reason }) => reason)]
    .map(([reason, group]) => `${group.map(({ api }) => api).join(", ")}: ${reason}`);
  throw new Error(`Could not set up the router through any node. ${reasons.join("; ")}`);
}

/** Downloads the CA from a node that cannot be verified yet. `fetch` has no option for that. */
async function fetchPinnedCa(api: string, pin: string): Promise<string> {
  const [, where = ""] = api.split("//");
  restoreNodeTlsDefaults();
  const socket = tls.connect({ ...present(parseHostPort(where), "the API's address"), rejectUnauthorized: false });
  const timer = setTimeout(() => socket.destroy(new Error("The request timed out")), TIMEOUT_MS);
  try {
    await once(socket, "secureConnect");
    const request = http.get({ createConnection: () => socket, path: "/v1/ca", headers: { host: where } });
    const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
      request.on("response", resolve).on("error", reject);
    });
    const body = await readBounded(ReadableStream.from<Uint8Array<ArrayBuffer>>(response), MAX_CA_BYTES);
    const { certificate } = v.parse(CA_RESPONSE, body && decodeJson(body));
    // Encode it again, so that no further certificate in the text becomes trusted.
    if (certificate !== null && caPinOf(certificate) === pin) return new X509Certificate(certificate).toString();
    throw new Error(
      "The CA does not match the router token, so the token was not sent. " +
        "Check whether the CA was replaced, or the connection is being intercepted",
    );
  } finally {
    clearTimeout(timer);
    socket.destroy();
  }
}

/** Polls once, as a router that does not listen yet. No switchover waits for it, and the status does not list it. */
async function fetchRoutes(api: string, { apiToken }: RouterToken, ca: string | null): Promise<SentRoutes> {
  const client = new NodeClient(api, {
    clock: systemClock(),
    authorities: () => ca === null ? [] : [ca],
    token: () => apiToken,
    rereadToken: () => Promise.resolve(apiToken),
  }, new AbortController().signal);
  const poll: RouterPoll = {
    router: crypto.randomUUID(),
    levels: LEVELS,
    sequence: 1,
    version: "",
    confirm: false,
    follows: false,
    report: null,
    goodbye: true,
    answers: [],
  };
  try {
    return (await client.post<RouterUpdate>("poll", poll, TIMEOUT_MS)).routes;
  } finally {
    client.disconnect();
  }
}

/** Warns if a node's API cannot be used. The router would work until the other nodes are down. */
async function checkApi(api: string, token: RouterToken, ca: string | null): Promise<string | null> {
  try {
    await fetchRoutes(api, token, ca);
    return null;
  } catch (error) {
    return `Could not fetch routes from ${api}: ${describeFailure(error)}. The router needs every node to follow a ` +
      "failover. Check that the node is running, that its firewall allows this host, and that one CA has issued the " +
      "API certificates of all nodes";
  }
}

/** Whether a rule can admit an application, which the router connects with TLS if the cluster has it. */
function mayAdmitApplication({ type, databases, method }: ParsedHbaRule, usesTls: boolean): boolean {
  const isForReplication = databases.every(({ text, isQuoted }) => text === "replication" && !isQuoted);
  return method !== "reject" && !isForReplication && type !== (usesTls ? "hostnossl" : "hostssl");
}

/** Warns if a server is unreachable, or no pg_hba rule allows the address from which this host connects to it. */
async function checkServer({ host, port }: HostPort, routes: SentRoutes): Promise<string | null> {
  const socket = net.connect({ host, port });
  try {
    await once(socket, "connect", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    return checkHbaRules(routes, socket.localAddress ?? "", socket.remoteAddress ?? "");
  } catch (error) {
    return `Could not connect to PostgreSQL at ${formatHostPort({ host, port })}: ${messageOf(error)}. ` +
      "Check that the node is running, and that its firewall allows this host";
  } finally {
    socket.destroy();
  }
}

/** The application's user and database are unknown here, so any rule that may admit the address is enough. */
function checkHbaRules({ hba, access, authority }: SentRoutes, address: string, server: string): string | null {
  const networks = new LocalNetworks();
  networks.refresh(0);
  const origin = networks.originOf(address, server);
  if (origin === null) return null;

  const [newest] = hba.toSorted(([a], [b]) => b - a);
  const rules = parseHba(newest?.[1] ?? access.hba).filter((rule) => mayAdmitApplication(rule, authority !== null));
  if (rules.some((rule) => matchHbaAddress(rule.address, origin) !== "no")) return null;

  return `No pg_hba rule allows this host, so logins will fail. To add one, run on a node: ` +
    formatAdmitCommand(address, authority !== null);
}
