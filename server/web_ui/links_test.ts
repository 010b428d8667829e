/**
 * Tests the way into the web UI. A sign-in link carries a name, a permission and an expiry time after `#link=`, signed
 * with the cluster's secret. The browser redeems this credential once, for a session token.
 *
 * `withNode()` starts a cluster of one node, and `ask()` sends it a request, by default with the admin token.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { type ApiTestNode, type ApiTestResponse, TOKEN, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { factsWith } from "../../tests/kits/server/facts_kit.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { WEB_UI } from "../../tests/wording/patterns/web_ui.ts";
import { Findings } from "../health/findings/findings.ts";
import { AUDIT_FILE, AuditTrail } from "../platform/http/audit.ts";
import { redirectToHttps } from "../platform/http/listener.ts";
import { AGENT_UNREACHABLE_TEXT } from "../status/schemas.ts";
import { createPageLink, LINK_LIFE_MS, verifyPageLink } from "./links.ts";

const SECRET = "secret";
const CREATED_AT_MS = 0;
const EXPIRES_AT_MS = CREATED_AT_MS + LINK_LIFE_MS;

function credentialOf(url: unknown): string {
  return new URL(String(url)).hash.replace("#link=", "");
}

/** Signs a link that lets ann read. Returns its credential, and the unique name that it gives her. */
async function signLink(): Promise<{ credential: string; name: string }> {
  const { config } = (await idleNode()).local;
  const { url, name } = createPageLink(config, SECRET, { name: "ann", permission: "read", expiresAtMs: EXPIRES_AT_MS });
  return { credential: credentialOf(url), name };
}

Deno.test("verifyPageLink() accepts a link until just before it expires", async () => {
  const { credential, name } = await signLink();

  const link = verifyPageLink(SECRET, credential, EXPIRES_AT_MS - 1);

  // `by` is empty, because no named token has created the link.
  assertEquals(link, { name, permission: "read", expiresAtMs: EXPIRES_AT_MS, by: "" });
});

Deno.test("verifyPageLink() rejects an expired link", async () => {
  const { credential } = await signLink();

  assertEquals(verifyPageLink(SECRET, credential, EXPIRES_AT_MS), null);
});

Deno.test("verifyPageLink() rejects a link of another cluster", async () => {
  const { credential } = await signLink();

  assertEquals(verifyPageLink("another secret", credential, CREATED_AT_MS), null);
});

const FORGERIES: Record<string, (credential: string) => string> = {
  "a higher permission": (credential) => credential.replace("read", "administer"),
  "another name": (credential) => credential.replace("ann", "bob"),
  // A tilde separates the fields.
  "a changed field after the permission": (credential) => credential.replace("read~", "read~z"),
  "an appended character": (credential) => `${credential}0`,
  "an empty credential": () => "",
};

for (const [name, forge] of Object.entries(FORGERIES)) {
  Deno.test(`verifyPageLink() rejects a link with ${name}`, async () => {
    const { credential } = await signLink();

    assertEquals(verifyPageLink(SECRET, forge(credential), CREATED_AT_MS), null);
  });
}

/** Sends a request without a body, authenticated with this secret. */
function askWith({ ask }: ApiTestNode, secret: string, method: string, path: string): Promise<ApiTestResponse> {
  return ask(method, path, undefined, bearer(secret));
}

function bearer(secret: string): Record<string, string> {
  return { authorization: `Bearer ${secret}` };
}

/** Asks the API for a link for ann, and returns its credential. */
async function createLink({ ask }: ApiTestNode, { permission = "read", createdWith = TOKEN } = {}): Promise<string> {
  const { body } = await ask("POST", "/v1/ui/links", { name: "ann", permission }, bearer(createdWith));
  return credentialOf(body.url);
}

function redeem(node: ApiTestNode, link: string): Promise<ApiTestResponse> {
  return askWith(node, link, "POST", "/v1/ui/session");
}

/** Creates and redeems a link that lets ann read. */
async function signIn(node: ApiTestNode): Promise<{ link: string; session: string }> {
  const link = await createLink(node);
  const { status, body } = await redeem(node, link);
  assertEquals(status, 201);
  return { link, session: String(body.token) };
}

Deno.test("a sign-in link points to --api-ui-url", () =>
  withNode(async ({ ask }) => {
    const { body } = await ask("POST", "/v1/ui/links", { name: "ann", permission: "read" });

    const [page] = String(body.url).split("#link=");
    assertEquals(page, "https://lb.example/db/ui");
  }, ["--api-ui-url=https://lb.example/db"]));

Deno.test("a sign-in link is not an API token", () =>
  withNode(async (node) => {
    const link = await createLink(node);

    const response = await askWith(node, link, "GET", "/v1/overview");

    assertEquals(response.status, 401);
  }));

Deno.test("only one of two concurrent requests redeems a sign-in link", () =>
  withNode(async (node) => {
    const link = await createLink(node);

    const responses = await Promise.all([redeem(node, link), redeem(node, link)]);

    assertEquals(responses.map(({ status }) => status).sort(), [201, 401]);
  }));

Deno.test("a session has the permission of its link", () =>
  withNode(async (node) => {
    const { session } = await signIn(node);

    const { body } = await askWith(node, session, "GET", "/v1/overview");

    assertEquals(body.permission, "read");
  }));

Deno.test("a session cannot create a link with a higher permission", () =>
  withNode(async (node) => {
    const { session } = await signIn(node);

    const response = await node.ask("POST", "/v1/ui/links", { name: "ann", permission: "administer" }, bearer(session));

    assertEquals(response.status, 403);
  }));

Deno.test("signing out revokes the session", () =>
  withNode(async (node) => {
    const { session } = await signIn(node);

    const signOut = await askWith(node, session, "DELETE", "/v1/ui/session");
    const laterRequest = await askWith(node, session, "GET", "/v1/overview");

    assertEquals(signOut.body, { revoked: true });
    assertEquals(laterRequest.status, 401);
  }));

Deno.test("signing out does not make the link usable again", () =>
  withNode(async (node) => {
    const { link, session } = await signIn(node);
    await askWith(node, session, "DELETE", "/v1/ui/session");

    const { body } = await redeem(node, link);

    assertMatch(String(body.detail), WEB_UI.linkUsed);
  }));

Deno.test("signing out with the admin token revokes nothing", () =>
  withNode(async ({ ask }) => {
    const { body } = await ask("DELETE", "/v1/ui/session");

    assertEquals(body, { revoked: false });
  }));

Deno.test("the audit log records a session without its secrets", () =>
  withNode(async (node) => {
    const { link, session } = await signIn(node);
    await askWith(node, session, "DELETE", "/v1/ui/session");
    // A refused request must not leak the link either.
    await redeem(node, link);

    const audit = JSON.stringify((await node.ask("GET", "/v1/audit")).body);

    // The caller is the link's name with a random suffix.
    assertMatch(audit, /token ann-\w{8}[^}]*POST \/v1\/ui\/session/);
    assertEquals(audit.includes(link), false);
    assertEquals(audit.includes(session), false);
  }));

/** Creates an administrator's token named eve, and returns its secret. */
async function createEve({ ask }: ApiTestNode): Promise<string> {
  const { body } = await ask("POST", "/v1/tokens", { name: "eve", permission: "administer" });
  return String(body.token);
}

Deno.test("a named token can create a sign-in link", () =>
  withNode(async (node) => {
    const link = await createLink(node, { permission: "administer", createdWith: await createEve(node) });

    const response = await redeem(node, link);

    assertEquals(response.status, 201);
  }));

Deno.test("a sign-in link is revoked with the token that created it, even if a new token takes that name", () =>
  withNode(async (node) => {
    const link = await createLink(node, { permission: "administer", createdWith: await createEve(node) });

    await node.ask("DELETE", "/v1/tokens/eve");
    await createEve(node);
    const { body } = await redeem(node, link);

    assertMatch(String(body.detail), /revoked/);
  }));

/** Only browsers send this header. */
const BROWSER_HEADER = "Upgrade-Insecure-Requests: 1";

/** Returns the Location header with which the TLS port answers a plaintext request, if it redirects. */
function redirectOf(...requestLines: string[]): string | undefined {
  const response = redirectToHttps(new TextEncoder().encode(`${requestLines.join("\r\n")}\r\n\r\n`));
  const [_statusLine, location] = response?.split("\r\n") ?? [];
  return location;
}

Deno.test("redirectToHttps() redirects a browser", () => {
  const redirect = redirectOf("GET / HTTP/1.1", "Host: localhost:9000", BROWSER_HEADER);

  assertEquals(redirect, "location: https://localhost:9000/");
});

Deno.test("redirectToHttps() does not redirect a health check, which might count that as a success", () => {
  const redirect = redirectOf("GET /primary HTTP/1.1", "Host: a");

  assertEquals(redirect, undefined);
});

Deno.test("redirectToHttps() does not redirect to a malformed host", () => {
  const redirect = redirectOf("GET / HTTP/1.1", "Host: a/b", BROWSER_HEADER);

  assertEquals(redirect, undefined);
});

/** Opens the audit trail, whose changes the web UI lists, as a starting node does. */
async function openAuditTrail(directory: string): Promise<AuditTrail> {
  const trail = new AuditTrail("control");
  await trail.persistChangesTo(`${directory}/${AUDIT_FILE}`);
  return trail;
}

Deno.test("the audit trail survives a restart, even if its file was damaged at first", () =>
  withTempDirectory(async (directory) => {
    const truncatedJson = "[{";
    await Deno.writeTextFile(`${directory}/${AUDIT_FILE}`, truncatedJson);
    const before = await openAuditTrail(directory);
    for (const call of ["POST /v1/pause", "POST /v1/resume"]) {
      before.record({ kind: "control", caller: "token ann", from: "a", call, request: "", outcome: "done", tookMs: 0 });
    }
    await before.saved();

    const after = await openAuditTrail(directory);

    assertEquals(after.changes().length, 2);
    assertEquals(after.changes(), before.changes());
  }));

const START_COMMANDS = [
  { runs: "systemd", command: "sudo systemctl start pgraft  # on n2" },
  { runs: "container", command: "docker compose up -d n2" },
  { runs: "kubernetes", command: "kubectl describe pod n2" },
  { runs: "manual", command: "pgraft serve --config FILE  # on n2" },
] as const;

for (const { runs, command } of START_COMMANDS) {
  Deno.test(`the advice for an unreachable node has the command for its service manager: ${runs}`, () => {
    // The facts of three nodes. `member` overrides the status of node 2, named n2, and `runs` says how it is started.
    const facts = factsWith({
      member: { state: "stopped", status_message: AGENT_UNREACHABLE_TEXT, status_code: "unreachable" },
      each: { 2: { runs } },
    });

    const findings = new Findings().of(facts);

    assertEquals(findings.map((finding) => finding.command), [command]);
  });
}
