/**
 * Determines how `ctl` connects to a cluster. A cluster named with `--cluster` takes precedence over `--api`, and
 * without either, `ctl` uses the Unix socket of the node on this machine.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { findApiSocket } from "../../server/platform/config/load.ts";
import { readSecretFile } from "../../server/platform/config/secret_file.ts";
import { commandFailure, refuseWithoutSudo, usageFailure } from "../framework/failure.ts";
import { readNamedText } from "../framework/input.ts";
import type { Io } from "../framework/io.ts";
import type { ClientOptions, TlsOptions } from "./client.ts";
import { readCtlConfigFile, readNamedCluster } from "./named_clusters.ts";
import type { CtlOptions } from "./options.ts";

/** How ctl reaches a cluster. */
export type CtlConnectionOptions = Omit<ClientOptions, "timeoutMs" | "clock" | "signal" | "onRetry">;

/** Reads the files that the options name. Without `--api`, finds the local node's socket. */
export async function resolveConnection(
  io: Io,
  options: CtlOptions,
  shortTimeoutMs: number,
): Promise<CtlConnectionOptions> {
  const namedCluster = options.cluster === null ? {} : await readNamedCluster(io, options.cluster);
  const effective = { ...options, ...namedCluster };
  const { api, config, clusterName, tokenFile } = effective;

  const token = tokenFile === null ? null : await readSecretFile(tokenFile);
  const addresses = api.length > 0 ? api : [{ socket: await findLocalSocket(io, config) }];
  const tls = await readTlsFiles(io, effective);
  return { addresses, token, clusterName, tls, shortTimeoutMs };
}

/** Finds the API socket in the configuration of the node on this machine. */
async function findLocalSocket(io: Io, configFile: string | null): Promise<string> {
  // findApiSocket keeps only the message of a read error. Record a permission error here, in order to suggest sudo.
  let isDenied = false;
  const read = (path: string): Promise<string | null> =>
    readCtlConfigFile(io, path).catch((error) => {
      isDenied = error instanceof Deno.errors.PermissionDenied;
      throw error;
    });

  try {
    return await findApiSocket(configFile, io.env, read);
  } catch (error) {
    if (isDenied) refuseWithoutSudo(io, ", or specify --api and a token");
    throw commandFailure(
      messageOf(error),
      "The configuration file is required to find the local node's socket. Alternatively, specify --api",
    );
  }
}

async function readTlsFiles(io: Io, { caFile, certFile, keyFile }: CtlOptions): Promise<TlsOptions> {
  if ((certFile === null) !== (keyFile === null)) {
    throw usageFailure("--cert-file and --key-file must be specified together");
  }

  const tls: TlsOptions = {};
  if (caFile) tls.caCerts = [await readNamedText(io, caFile)];
  if (certFile && keyFile) {
    tls.cert = await readNamedText(io, certFile);
    tls.key = await readNamedText(io, keyFile);
  }
  return tls;
}
