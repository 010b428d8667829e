import type { Buffer } from "node:buffer";
import { createHash, timingSafeEqual } from "node:crypto";
import { type Clock, formatHostPort } from "../../base/mod.ts";
import { type NodeConfig, readSecretFile } from "../config/mod.ts";
import { type AccessRules, type FileWatcher, watchFiles } from "../http/mod.ts";
import { logger } from "../observe/mod.ts";
import type { CallerIdentity } from "../request/mod.ts";
import { findToken, type TokenTable } from "../state/mod.ts";

/** The API tokens from the node's files; null if not configured. */
export interface FileTokens {
  readonly admin: string | null;
  readonly read: string | null;
}

/** A node's tokens, reloaded when their files change. */
export interface FileTokenStore {
  current(): FileTokens;
  /** Calls `listener` after every change. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
  stop(): Promise<void>;
}

const LOG = logger("api");

/**
 * Loads a node's tokens and watches their files.
 *
 * @param config The node's configuration.
 * @param clock The time source.
 * @throws {Error} If a token is unusable.
 */
export async function openTokens(
  { api }: NodeConfig,
  clock: Clock,
): Promise<FileTokenStore> {
  const read = async (): Promise<FileTokens> => ({
    admin: await readIfNamed(api.tokenFile),
    read: await readIfNamed(api.readTokenFile),
  });
  const listeners = new Set<() => void>();
  let tokens = await read();
  const renewal: FileWatcher | null = api.tokenFile === null
    ? null
    : watchFiles({
      clock,
      initial: tokens,
      read,
      isSame: (a, b) => a.admin === b.admin && a.read === b.read,
      take: (found) => {
        tokens = found;
        for (const listener of listeners) listener();
        LOG.info("New tokens are in use; the old ones are no longer accepted");
      },
      failed: (why) => LOG.error(`${why}; the tokens read before stay in use`),
    });
  return {
    current: () => tokens,
    onChange: (listener) => {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
    stop: async () => {
      await renewal?.stop();
    },
  };
}

async function readIfNamed(path: string | null): Promise<string | null> {
  return path === null ? null : await readSecretFile(path);
}

/**
 * Builds the rules that authenticate API clients over TCP.
 *
 * @param config The node's configuration.
 * @param store The tokens from the node's files.
 * @param named The cluster's tokens, as this node knows them.
 */
export function accessRules(
  { api: { listen, advertise, socket, trustLoopback } }: NodeConfig,
  store: FileTokenStore,
  named: () => TokenTable,
): AccessRules {
  const names = ["localhost", "127.0.0.1", "[::1]"];
  const hosts = new Set([
    ...names.map((name) => `${name}:${listen.port}`),
    formatHostPort(listen),
    formatHostPort(advertise),
  ]);
  let known = digestsOf(store.current());
  store.onChange(() => known = digestsOf(store.current()));
  return {
    identify: (token) => {
      const asked = digest(token);
      const one = findToken(named(), asked.toString("hex"), Date.now());
      return one
        ? { caller: `token ${one.name}`, right: one.right, prefix: one.prefix }
        : identify(known, asked);
    },
    trustsLoopback: trustLoopback,
    hosts,
    wayIn:
      `send Authorization: Bearer and a token. On a node "pgraft ctl token create NAME --right read" makes one: its socket needs none, also with curl --unix-socket ${socket}`,
  };
}

/** A valid token and the identity of its holder. */
interface KnownToken {
  readonly digest: Uint8Array;
  readonly identity: CallerIdentity;
}

function digestsOf({ admin, read }: FileTokens): KnownToken[] {
  const rows = [
    ["token_file", admin, "administer"],
    ["read_token_file", read, "read"],
  ] as const;
  return rows.flatMap(([name, token, right]) =>
    token === null ? [] : [{
      digest: digest(token),
      identity: { caller: `token ${name}`, right },
    }]
  );
}

/** Compares the digests of all tokens, so that timing reveals nothing about them. */
function identify(
  known: readonly KnownToken[],
  asked: Uint8Array,
): CallerIdentity | null {
  let found: CallerIdentity | null = null;
  for (const { digest, identity } of known) {
    if (timingSafeEqual(asked, digest)) found ??= identity;
  }
  return found;
}

function digest(token: string): Buffer {
  return createHash("sha256").update(token).digest();
}
