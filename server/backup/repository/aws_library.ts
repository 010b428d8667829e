/**
 * The only module that imports AWS's library. It has a bundle of its own, so that only a node that uses a role loads it.
 *
 * @module
 */
import { fromHttp } from "@aws-sdk/credential-provider-http";
import { fromTokenFile } from "@aws-sdk/credential-provider-web-identity";
import { getDefaultRoleAssumerWithWebIdentity } from "@aws-sdk/nested-clients/sts";
import { fromInstanceMetadata } from "@smithy/credential-provider-imds";

const TIMEOUT_MS = { local: 2000, sts: 10_000 };
/** The library would write to the console. */
const logger = { debug(): void {}, info(): void {}, warn(): void {}, error(): void {} };

/** Who gives out a role's credentials. */
export type RoleSource = "web identity" | "container role" | "instance role";

/** The temporary credentials of a role. */
export interface RoleKeys {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
  readonly expiration?: Date;
}

/** Asks for new credentials. The library finds addresses and tokens in AWS's usual variables. */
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
      // Left to itself, the library imports this client at the first call, when root may have been dropped.
      const roleAssumerWithWebIdentity = getDefaultRoleAssumerWithWebIdentity({ region, requestHandler });
      return fromTokenFile({ logger, roleAssumerWithWebIdentity })();
    }
  }
}
