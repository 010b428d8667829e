/**
 * Tests S3 credentials that come from an AWS role, with a fake of the services that issue them.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { BUNDLE_FLAGS } from "../../../base/mod.ts";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { AwsRole } from "../../../server/backup/storage/aws_role.ts";
import type { S3Credentials } from "../../../server/backup/storage/s3_credentials.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { createSkippingClock } from "../../kits/server/store/mod.ts";

const noCredentialsMessage = (source: string): string => `the ${source} provided none`;

const ROLES = "/latest/meta-data/iam/security-credentials/";
const SOURCES = ["instance role", "container role", "web identity"] as const;
const TOKEN = "proof-of-identity";

/** Fakes the EC2 metadata service, the container agent and STS. Each requires its token. */
class FakeAws implements AsyncDisposable {
  keys: S3Credentials = { accessKeyId: "first", secretAccessKey: "hunter2", sessionToken: "session" };
  lifetimeMs = 3_600_000;
  isGarbled = false;
  issuedCount = 0;
  readonly folder = Deno.makeTempDirSync({ prefix: "pgraft-roles-" });
  readonly #server = Deno.serve(
    { hostname: "127.0.0.1", port: allocatePorts(1)[0] ?? 0, onListen: () => {} },
    async (request) => {
      const text = await this.#answer(request);
      return new Response(text, { status: text === null ? 401 : 200, headers: { connection: "close" } });
    },
  );

  async variablesFor(source: typeof SOURCES[number]): Promise<Record<string, string>> {
    const [origin, file] = [`http://127.0.0.1:${this.#server.addr.port}`, join(this.folder, "token")];
    await Deno.writeTextFile(file, TOKEN);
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

  async #answer(request: Request): Promise<string | null> {
    const { pathname } = new URL(request.url);
    if (pathname === "/latest/api/token") return TOKEN;
    const form = new URLSearchParams(await request.text());
    const { headers } = request;
    const proof = form.get("WebIdentityToken") ?? headers.get("x-aws-ec2-metadata-token") ??
      headers.get("authorization");
    if (proof !== TOKEN) return null;
    if (pathname === ROLES) return "backups";
    const { accessKeyId: AccessKeyId, secretAccessKey: SecretAccessKey, sessionToken } = this.keys;
    if (this.isGarbled) return SecretAccessKey;
    this.issuedCount += 1;
    const fields = { AccessKeyId, SecretAccessKey, Expiration: new Date(Date.now() + this.lifetimeMs).toISOString() };
    if (request.method === "GET") return JSON.stringify({ ...fields, Token: sessionToken });
    const xml = Object.entries({ ...fields, SessionToken: sessionToken }).map(([name, text]) =>
      `<${name}>${text}</${name}>`
    );
    return ["Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"]
      .reduce((inner, name) => `<${name}>${inner}</${name}>`, xml.join(""));
  }
}

for (const source of SOURCES) {
  Deno.test(`the credentials of the ${source} are cached until shortly before they expire`, async () => {
    await using aws = new FakeAws();
    using stack = new DisposableStack();

    for (const [name, value] of Object.entries(await aws.variablesFor(source))) {
      const inherited = Deno.env.get(name);
      Deno.env.set(name, value);
      stack.defer(() => inherited === undefined ? Deno.env.delete(name) : Deno.env.set(name, inherited));
    }

    // The test controls the time, in minutes.
    const { now } = Date;
    stack.defer(() => Date.now = now);
    let minutes = 0;
    Date.now = () => now() + minutes * 60_000;
    const role = new AwsRole(
      "eu-west-1",
      { ...createSkippingClock(), nowMs: () => minutes * 60_000 },
      new AbortController().signal,
    );
    /** Requests the keys twice at once at this minute. Returns their ID, and how many keys AWS has issued. */
    const keysAt = async (minute: number): Promise<[string, number]> => {
      minutes = minute;
      const [keys] = await Promise.all([role.keys(), role.keys()]);
      assertEquals([keys.secretAccessKey, keys.sessionToken], ["hunter2", "session"]);
      return [keys.accessKeyId, aws.issuedCount];
    };

    // The first keys are valid for an hour.
    assertEquals(await keysAt(0), ["first", 1]);
    aws.keys = { ...aws.keys, accessKeyId: "second" };
    assertEquals(await keysAt(45), ["first", 1]);

    // A failed refresh is tolerated until they expire, and its error reveals no secret.
    aws.isGarbled = true;
    assertEquals(await keysAt(55), ["first", 1]);
    const { message } = await assertRejects(() => keysAt(61), Error, noCredentialsMessage(source));
    assert(!message.includes("hunter2") && !message.includes(TOKEN), message);

    aws.isGarbled = false;
    assertEquals(await keysAt(61), ["second", 2]);
    assertEquals(await keysAt(62), ["second", 2]);
  });
}

for (const [form, source] of [["source", "web identity"], ["bundle", "instance role"]] as const) {
  Deno.test(`a node that runs from its ${form} archives with the ${source}, even after dropping root`, async () => {
    await using s3 = await startS3Server();
    await using aws = new FakeAws();
    aws.keys = await s3.credentialsFor(["s3:PutObject", "s3:GetObject", "s3:ListBucket", "s3:DeleteObject"]);

    const variables = Object.entries(await aws.variablesFor(source)).map((pair) => pair.join("="));
    const program = form === "source"
      ? ["-A", join(REPOSITORY_ROOT, "main.ts")]
      : [...BUNDLE_FLAGS, await bundleProgram(join(aws.folder, "bundle"))];

    await withPgCluster({
      size: 1,
      command: ["env", ...variables, Deno.execPath(), "run", ...program],
      flags: {
        "backup-repository": `s3://${s3.bucket}/shop`,
        "backup-s3-endpoint": s3.endpoint,
        "backup-s3-region": s3.region,
        "backup-test-interval": "0",
      },
    }, untilRestorable);
  });
}
