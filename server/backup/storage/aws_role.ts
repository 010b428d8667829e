/**
 * S3 credentials from an IAM role, used when none are configured. They are temporary, so they are cached and renewed
 * before they expire.
 *
 * @module
 */
import * as v from "valibot";
import { type Clock, withTimeout } from "../../../base/mod.ts";
import { RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { importAwsModule } from "../../platform/os/aws_module.ts";
import type { fetchRoleKeys, RoleKeys, RoleSource } from "./aws_library.ts";

/** AWS has new credentials ready at least this long before the old ones expire. */
const RENEW_BEFORE_MS = 5 * 60_000;
/** The minimum time between renewal attempts while the cached credentials are still valid. */
const RENEW_PAUSE_MS = 20_000;
const TIMEOUT_MS = 40_000;

const ADVICE: Readonly<Record<RoleSource, string>> = {
  "web identity": "check AWS_ROLE_ARN, the role's trust policy, and that pgraft's user can read the token file",
  "container role": "check the role of the task or pod",
  "instance role": "set s3_credentials_file in [backup], or attach an IAM role to the EC2 instance",
};

/** A short identifier that is safe to show. Any other value is parsed as null. */
const SAFE_IDENTIFIER = v.fallback(v.nullable(v.pipe(v.string(), v.regex(/^[\w.-]{1,64}$/))), null);
const LIBRARY_ERROR = v.object({
  name: SAFE_IDENTIFIER,
  code: SAFE_IDENTIFIER,
  statusCode: v.fallback(v.nullable(v.number()), null),
});

/** Describes an SDK error by its status or code only. Its message may quote a token or a secret. */
function describe(error: unknown): string {
  const { success, output } = v.safeParse(LIBRARY_ERROR, error);
  if (!success) return "no response";
  if (output.statusCode !== null) return `HTTP status ${output.statusCode}`;
  if (output.code !== null) return output.code;
  if (output.name === "ProviderError" || output.name === "CredentialsProviderError") return "no valid response";
  return output.name ?? "no response";
}

/** Picks the credential source from the environment, with the same precedence as AWS's own tools. */
function findSource(): RoleSource {
  const isSet = (name: string): boolean => Boolean(Deno.env.get(name));
  if (isSet("AWS_WEB_IDENTITY_TOKEN_FILE")) return "web identity";
  if (isSet("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") || isSet("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
    return "container role";
  }
  if (Deno.env.get("AWS_EC2_METADATA_DISABLED") !== "true") return "instance role";
  throw new Error("No S3 credentials are configured. Set s3_credentials_file in [backup]");
}

/** Whether credentials remain valid for longer than a duration. Those without an expiry time always do. */
function outlasts({ expiration }: RoleKeys, durationMs: number): boolean {
  return !expiration || expiration.getTime() - Date.now() > durationMs;
}

/** The role that AWS gives this machine, container or pod. */
export class AwsRole {
  #keys: RoleKeys | null = null;
  #renewing: Promise<RoleKeys> | null = null;
  #attemptedAtMs = -Infinity;

  constructor(private readonly region: string, private readonly clock: Clock, private readonly signal: AbortSignal) {}

  /** Returns valid credentials. If renewal fails, the cached ones are used until they expire. */
  async keys(): Promise<RoleKeys> {
    const cached = this.#keys;
    // Renew ahead of expiry, but not on every request: just after an attempt, any unexpired credentials will do.
    const hasJustTried = this.clock.nowMs() - this.#attemptedAtMs < RENEW_PAUSE_MS;
    const marginMs = hasJustTried ? 0 : RENEW_BEFORE_MS;
    if (cached && outlasts(cached, marginMs)) return cached;

    // Concurrent requests share one renewal.
    this.#renewing ??= this.#renew().finally(() => {
      this.#renewing = null;
    });

    try {
      this.#keys = await this.#renewing;
      return this.#keys;
    } catch (error) {
      if (cached && outlasts(cached, 0)) return cached;
      throw error;
    }
  }

  async #renew(): Promise<RoleKeys> {
    const { clock, signal } = this;
    const source = findSource();
    const library = await importAwsModule<{ fetchRoleKeys: typeof fetchRoleKeys }>();
    let why = "timed out";
    try {
      const keys = await withTimeout(library.fetchRoleKeys(source, this.region), {
        clock,
        signal,
        timeoutMs: TIMEOUT_MS,
      });
      if (keys) return keys.value;
    } catch (error) {
      signal.throwIfAborted();
      why = describe(error);
    } finally {
      this.#attemptedAtMs = clock.nowMs();
    }
    throw new RepositoryUnavailable(
      `No S3 credentials are configured, and the ${source} provided none (${why}): ${ADVICE[source]}`,
    );
  }
}
