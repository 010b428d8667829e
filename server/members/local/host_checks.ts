/**
 * Checks a valid configuration against the machine: the user, its permissions, libraries, secrets and certificates.
 * Problems are reported like configuration errors, at the setting that causes them.
 *
 * @module
 */
import { currentUserAndGroup, findAccount, messageOf } from "../../../base/mod.ts";
import type { LoadConfigResult, ValidConfig } from "../../platform/config/load.ts";
import { configValue, type NodeConfig } from "../../platform/config/node_config.ts";
import { checkSecretAccess } from "../../platform/config/secret_file.ts";
import { KNOWN_SETTINGS } from "../../platform/config/setting_names.ts";
import type { ConfigProblem } from "../../platform/config/sources.ts";
import { certificateProblems } from "../../platform/tls/config_checks.ts";
import { type SettingFault, validatePostgresSettings } from "../../postgres/options.ts";
import { withoutPendingAutoTls } from "../credentials/auto_tls.ts";
import { dueCertificate } from "../credentials/node_certificate.ts";
import { privilegedPortSettings } from "./ports.ts";
import { findUntrustedFile } from "./privileges.ts";

const CAP_NET_BIND_SERVICE = 1n << 10n;

/**
 * Checks this host against a configuration: the user that runs pgraft, and that user's permissions.
 *
 * @param options Whether to check secrets and certificates too. A start reads them anyway.
 * @returns The configuration with its warnings, or the errors.
 */
export async function checkHost(
  loaded: ValidConfig,
  { withSecrets }: { readonly withSecrets: boolean },
): Promise<LoadConfigResult> {
  const errors = [...userProblems(loaded), ...portProblems(loaded), ...opensslProblems(loaded)];
  if (withSecrets) {
    const config = await withoutPendingAutoTls(loaded.config);
    errors.push(...await secretProblems({ ...loaded, config }));
    for (const { setting, message } of await contentProblems(config)) errors.push(problemOf(loaded, setting, message));
  }

  // Only root and the current user should be able to change the configuration. The IDs are null only on Windows.
  const untrusted = await findUntrustedFile(loaded, { uids: [0, Deno.uid() ?? 0], gids: [Deno.gid() ?? 0] });
  const warnings = [...loaded.warnings];
  if (untrusted !== null) warnings.push({ origin: null, message: untrusted });
  return errors.length === 0 ? { ...loaded, warnings } : { ok: false, errors, warnings };
}

/** Without OpenSSL the router would reject every client that requests TLS. */
function opensslProblems(loaded: ValidConfig): ConfigProblem[] {
  const { postgresql, router } = loaded.config;
  const hasRouter = postgresql.managed && (router.readWrite ?? router.readOnly) !== null;
  const terminatesTls = hasRouter && postgresql.tlsCert !== null && router.tls !== "passthrough";
  if (!terminatesTls) return [];
  try {
    Deno.dlopen("libssl.so.3", {}).close();
    return [];
  } catch (error) {
    return [problemOf(loaded, "router.tls", `${messageOf(error)}; install OpenSSL 3, or set router.tls = passthrough`)];
  }
}

/** Validates the certificates and PostgreSQL's settings. */
async function contentProblems(config: NodeConfig): Promise<SettingFault[]> {
  const problems = [...await certificateProblems(config), ...await validatePostgresSettings(config)];
  try {
    if (await dueCertificate(config) === null) return problems;
    // The next start renews the certificate, so the problems of the current one do not matter.
    const replaced = (["raft", "api", "postgresql"] as const)
      .filter((section) => config[section].tlsCert === config.raft.tlsCert)
      .map((section) => `${section}.tls_cert`);
    return problems.filter(({ setting }) => !replaced.includes(setting));
  } catch (error) {
    return [...problems, { setting: "raft.tls_ca_key", message: messageOf(error) }];
  }
}

function problemOf({ sources }: ValidConfig, name: string, message: string): ConfigProblem {
  return { origin: sources.get(name) ?? null, message };
}

/** Reports the privileged ports that this process may not bind. */
function portProblems(loaded: ValidConfig): ConfigProblem[] {
  const status = Deno.readTextFileSync("/proc/thread-self/status");
  // The effective capabilities are a bit mask in hex. If the kernel does not list them, assume that there are none.
  const effectiveHex = /^CapEff:\s*(\w+)/m.exec(status)?.[1];
  const mayBindAnyPort = effectiveHex !== undefined && (BigInt(`0x${effectiveHex}`) & CAP_NET_BIND_SERVICE) !== 0n;
  if (mayBindAnyPort) return [];
  return privilegedPortSettings(loaded.config).map((name) =>
    problemOf(
      loaded,
      name,
      `${name} uses a privileged port, which user ${currentUserAndGroup().user} cannot bind. ` +
        "Use a higher port, or set AmbientCapabilities=CAP_NET_BIND_SERVICE for the service",
    )
  );
}

/** Any user may run pgraft unless os_user is set explicitly. */
function userProblems(loaded: ValidConfig): ConfigProblem[] {
  const name = "postgresql.os_user";
  const { osUser } = loaded.config.postgresql;
  const isExplicit = loaded.sources.get(name)?.kind !== "default";
  if (!isExplicit || findAccount(osUser)?.uid === Deno.uid()) return [];
  const { user } = currentUserAndGroup();
  return [
    problemOf(
      loaded,
      name,
      `${name} is ${osUser}, but pgraft is running as ${user}. Start pgraft as ${osUser} or root, or remove os_user`,
    ),
  ];
}

/** Reports the secret files that are unreadable, or accessible to other users. */
async function secretProblems(loaded: ValidConfig): Promise<ConfigProblem[]> {
  const problems: ConfigProblem[] = [];
  for (const { name, section, property, definition } of KNOWN_SETTINGS) {
    const path = configValue(loaded.config, section, property);
    // TLS keys are checked with their certificates.
    const isSecret = definition.isSecretPath === true && definition.key !== "tls_key";
    if (!isSecret || typeof path !== "string") continue;
    try {
      await checkSecretAccess(path);
    } catch (error) {
      // Password files may be deleted once the database exists.
      const isMissing = error instanceof Error && error.cause instanceof Deno.errors.NotFound;
      if (isMissing && definition.key.endsWith("password_file")) continue;
      problems.push(problemOf(loaded, name, messageOf(error)));
    }
  }
  return problems;
}
