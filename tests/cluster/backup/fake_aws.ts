import { join } from "node:path";
import type { S3Credentials } from "../../../server/backup/storage/s3_credentials.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";

/** The ways in which AWS gives a program the credentials of a role. */
export const ROLE_SOURCES = ["instance role", "container role", "web identity"] as const;
export type RoleSource = typeof ROLE_SOURCES[number];

/** What a client must present to get credentials. */
export const IDENTITY_TOKEN = "proof-of-identity";

const LIFETIME_MS = 3_600_000;
const ROLE_LIST_PATH = "/latest/meta-data/iam/security-credentials/";

function xmlElement(name: string, content: string | null): string {
  return `<${name}>${content}</${name}>`;
}

/** Fakes the EC2 metadata service, the container agent and STS. Each issues credentials that last an hour. */
export class FakeAws implements AsyncDisposable {
  /** The credentials to issue next. */
  keys: S3Credentials = { accessKeyId: "first", secretAccessKey: "hunter2", sessionToken: "session" };
  /** Whether to respond with the bare secret instead of a valid document. */
  isGarbled = false;
  /** How often valid credentials were issued. */
  issuedCount = 0;
  readonly folder = Deno.makeTempDirSync({ prefix: "pgraft-roles-" });
  readonly #server = Deno.serve(
    { hostname: "127.0.0.1", port: allocatePorts(1)[0] ?? 0, onListen: () => {} },
    async (request) => {
      const text = await this.#respond(request);
      return new Response(text, { status: text === null ? 401 : 200, headers: { connection: "close" } });
    },
  );

  /** Returns the environment variables that make a program get its credentials here. */
  async variablesFor(source: RoleSource): Promise<Record<string, string>> {
    const origin = `http://127.0.0.1:${this.#server.addr.port}`;
    const file = join(this.folder, "token");
    await Deno.writeTextFile(file, IDENTITY_TOKEN);
    await chownToNodeUser(this.folder);
    switch (source) {
      case "instance role":
        return { AWS_EC2_METADATA_SERVICE_ENDPOINT: origin, AWS_EC2_METADATA_DISABLED: "false" };
      case "container role":
        return { AWS_CONTAINER_CREDENTIALS_FULL_URI: `${origin}/pod`, AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE: file };
      case "web identity":
        return {
          AWS_ENDPOINT_URL_STS: origin,
          AWS_WEB_IDENTITY_TOKEN_FILE: file,
          AWS_ROLE_ARN: "arn:aws:iam::1:role/a",
        };
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server.shutdown();
    await Deno.remove(this.folder, { recursive: true });
  }

  /** Returns the response's body, or null if the request lacks the token. */
  async #respond(request: Request): Promise<string | null> {
    const { pathname } = new URL(request.url);
    if (pathname === "/latest/api/token") return IDENTITY_TOKEN;

    const form = new URLSearchParams(await request.text());
    const token = form.get("WebIdentityToken") ?? request.headers.get("x-aws-ec2-metadata-token") ??
      request.headers.get("authorization");
    if (token !== IDENTITY_TOKEN) return null;
    if (pathname === ROLE_LIST_PATH) return "backups";

    const { accessKeyId: AccessKeyId, secretAccessKey: SecretAccessKey, sessionToken } = this.keys;
    if (this.isGarbled) return SecretAccessKey;
    this.issuedCount += 1;
    const fields = { AccessKeyId, SecretAccessKey, Expiration: new Date(Date.now() + LIFETIME_MS).toISOString() };
    if (request.method === "GET") return JSON.stringify({ ...fields, Token: sessionToken });

    // Only STS takes a POST, and it responds in XML.
    const elements = Object.entries({ ...fields, SessionToken: sessionToken })
      .map(([name, text]) => xmlElement(name, text));
    const result = xmlElement("AssumeRoleWithWebIdentityResult", xmlElement("Credentials", elements.join("")));
    return xmlElement("AssumeRoleWithWebIdentityResponse", result);
  }
}
