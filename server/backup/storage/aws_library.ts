/**
 * A thin adapter to the AWS SDK's credential providers, and the only module that imports the SDK. It is bundled
 * separately, so that only nodes that use an IAM role load it.
 *
 * @module
 */
import { fromHttp } from "@aws-sdk/credential-provider-http";
import { fromTokenFile } from "@aws-sdk/credential-provider-web-identity";
import { getDefaultRoleAssumerWithWebIdentity } from "@aws-sdk/nested-clients/sts";
import { fromInstanceMetadata } from "@smithy/credential-provider-imds";

const TIMEOUT_MS = { local: 2000, sts: 10_000 };
/** Silences the SDK, which would write to the console. */
const logger = { debug(): void {}, info(): void {}, warn(): void {}, error(): void {} };

/** The service that issues a role's credentials. */
export type RoleSource = "web identity" | "container role" | "instance role";

/** The temporary credentials of a role. */
export interface RoleKeys {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
  readonly expiration?: Date;
}

/** Fetches new credentials. The SDK finds endpoints and tokens in the standard AWS environment variables. */
export function fetchRoleKeys(source: RoleSource, region: string): Promise<RoleKeys> {
  const local = { logger, timeout: TIMEOUT_MS.local, maxRetries: 1 };
  switch (source) {
    case "instance role":
      return fromInstanceMetadata(local)();
    case "container role":
      return fromHttp(local)();
    case "web identity": {
      const requestHandler = {
        requestTimeout: TIMEOUT_MS.sts,
        throwOnRequestTimeout: true,
        httpsAgent: { keepAlive: false },
      };
      // By default the SDK imports this client lazily, when the process may already have dropped root privileges.
      const roleAssumerWithWebIdentity = getDefaultRoleAssumerWithWebIdentity({ region, requestHandler });
      return fromTokenFile({ logger, roleAssumerWithWebIdentity })();
    }
  }
}
