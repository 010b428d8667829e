/**
 * Loads the credentials that a node's configuration names: the certificates of its ports, and the API's token files.
 *
 * @module
 */
import type { NodeConfig } from "../config/node_config.ts";
import { readSecretFile } from "../config/secret_file.ts";
import { logger } from "../observe/logger.ts";
import { checkPostgresCertificate, tlsRequirement } from "./config_checks.ts";
import { FileWatcher } from "./file_watcher.ts";
import { openTlsStore, type TlsStore } from "./store.ts";

const LOG = logger("api");

/** The API tokens from the node's files; null if not configured. */
export interface FileTokens {
  readonly admin: string | null;
  /** The token of standalone routers. */
  readonly route: string | null;
}

async function readTokens({ tokenFile, routeTokenFile }: NodeConfig["api"]): Promise<FileTokens> {
  return {
    admin: tokenFile === null ? null : await readSecretFile(tokenFile),
    route: routeTokenFile === null ? null : await readSecretFile(routeTokenFile),
  };
}

/** A node's TLS certificates and API tokens. Both are reloaded when their files change. */
export interface Credentials extends AsyncDisposable {
  /** The certificate of each port; null for a port without TLS. */
  readonly certificates: Readonly<Record<"peers" | "api", TlsStore | null>>;
  readonly tokens: FileWatcher<FileTokens>;
}

/**
 * Loads a node's certificates and tokens, before anything starts. Only files that are configured are watched.
 *
 * @throws {Error} If a certificate or token is unusable.
 */
export async function openCredentials(config: NodeConfig): Promise<Credentials> {
  await checkPostgresCertificate(config);
  // If a later step throws, this stops the watchers that were started. On success, the caller takes them over.
  await using opened = new AsyncDisposableStack();
  const open = async (section: "raft" | "api"): Promise<TlsStore | null> => {
    const requirement = tlsRequirement(config, section);
    if (requirement === null) return null;
    return opened.adopt(await openTlsStore(requirement), (store) => store.stop());
  };

  const certificates = { peers: await open("raft"), api: await open("api") };
  const tokens = new FileWatcher(
    await readTokens(config.api),
    () => readTokens(config.api),
    (reason) => LOG.error("token_reload_failed", "Could not reload API tokens, keeping the previous ones", { reason }),
  );
  tokens.onChange(() => LOG.info("tokens_reloaded", "Reloaded API tokens"));
  const hasTokenFile = Boolean(config.api.tokenFile ?? config.api.routeTokenFile);
  if (hasTokenFile) tokens.start();
  opened.defer(() => tokens.stop());
  const resources = opened.move();
  return { certificates, tokens, [Symbol.asyncDispose]: () => resources.disposeAsync() };
}
