import { assert, assertEquals, assertMatch } from "@std/assert";
import { type ApiTestResponse, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { factsWith } from "../../tests/kits/server/facts_kit.ts";
import { idleNode } from "../../tests/kits/server/node_kit.ts";
import { WEB_UI } from "../../tests/wording/patterns/web_ui.ts";
import { Findings } from "../health/findings/findings.ts";
import { AUDIT_FILE, AuditTrail } from "../platform/http/audit.ts";
import { redirectToHttps } from "../platform/http/listener.ts";
import { AGENT_UNREACHABLE_TEXT } from "../status/schemas.ts";
import { createPageLink, LINK_LIFE_MS, verifyPageLink } from "./links.ts";

Deno.test("a sign-in link is valid only unchanged, with its cluster's secret, and until it expires", async () => {
  const { config } = (await idleNode()).local;
  const { url, name } = createPageLink(config, "secret", {
    name: "ann",
    permission: "read",
    expiresAtMs: LINK_LIFE_MS,
  });
  const text = new URL(url).hash.replace("#link=", "");

  assertEquals(verifyPageLink("secret", text, LINK_LIFE_MS - 1), {
    name,
    permission: "read",
    expiresAtMs: LINK_LIFE_MS,
    by: "",
  });
  assertEquals(verifyPageLink("secret", text, LINK_LIFE_MS), null);
  assertEquals(verifyPageLink("another", text, 0), null);

  const forged = [
    text.replace("read", "administer"),
    text.replace("ann", "bob"),
    text.replace("read~", "read~z"),
    `${text}0`,
    "",
  ];
  for (const item of forged) assertEquals(verifyPageLink("secret", item, 0), null, item);
});

Deno.test("a sign-in link works only once, even if two requests race or the first has signed out", () =>
  withNode(async ({ ask: request }) => {
    const bearer = (secret: unknown): Record<string, string> => ({ authorization: `Bearer ${secret}` });
    const { url } = (await request("POST", "/v1/ui/links", { name: "ann", permission: "read" })).body;
    const [page, link = ""] = String(url).split("#link=");
    assertEquals(page, "https://lb.example/db/ui");

    // The link itself is not a token.
    assertEquals((await request("GET", "/v1/overview", undefined, bearer(link))).status, 401);

    // Only one of two concurrent requests gets a session.
    const redeem = (): Promise<ApiTestResponse> => request("POST", "/v1/ui/session", undefined, bearer(link));
    const responses = await Promise.all([redeem(), redeem()]);
    assertEquals(responses.map(({ status }) => status).sort(), [201, 401]);

    // The session has the link's permission, and no more.
    const token = responses.find(({ status }) => status === 201)?.body.token;
    assertEquals((await request("GET", "/v1/overview", undefined, bearer(token))).body.permission, "read");
    assertEquals(
      (await request("POST", "/v1/ui/links", { name: "ann", permission: "administer" }, bearer(token))).status,
      403,
    );

    // Signing out revokes the session, and does not free the link.
    assertEquals((await request("DELETE", "/v1/ui/session", undefined, bearer(token))).body, { revoked: true });
    assertEquals((await request("GET", "/v1/overview", undefined, bearer(token))).status, 401);
    assertMatch(String((await redeem()).body.detail), WEB_UI.linkUsed);
    assertEquals((await request("DELETE", "/v1/ui/session")).body, { revoked: false });

    // The audit log has the sign-in, but neither secret.
    const audit = JSON.stringify((await request("GET", "/v1/audit")).body);
    assertMatch(audit, /token ann-\w{8}[^}]*POST \/v1\/ui\/session/);
    assert(!audit.includes(link) && !audit.includes(String(token)));
  }, ["--api-ui-url=https://lb.example/db"]));

Deno.test("a sign-in link is revoked with the token that created it, even if a new token takes that name", () =>
  withNode(async ({ ask: request }) => {
    const bearer = (secret: unknown): Record<string, string> => ({ authorization: `Bearer ${secret}` });
    const create = (): Promise<ApiTestResponse> =>
      request("POST", "/v1/tokens", { name: "eve", permission: "administer" });
    const eve = bearer((await create()).body.token);
    const link = async (): Promise<Record<string, string>> => {
      const { url } = (await request("POST", "/v1/ui/links", { name: "ann", permission: "administer" }, eve)).body;
      return bearer(String(url).split("#link=")[1]);
    };

    const [first, second] = [await link(), await link()];
    assertEquals((await request("POST", "/v1/ui/session", undefined, first)).status, 201);

    await request("DELETE", "/v1/tokens/eve");
    await create();
    assertMatch(String((await request("POST", "/v1/ui/session", undefined, second)).body.detail), /revoked/);
  }));

Deno.test("redirectToHttps() redirects only browsers, so that no health check passes on a redirect", () => {
  const locationHeader = (head: string): string | undefined =>
    redirectToHttps(new TextEncoder().encode(`${head}\r\n\r\n`))?.split("\r\n")[1];
  const browser = "\r\nUpgrade-Insecure-Requests: 1";

  assertEquals(locationHeader(`GET / HTTP/1.1\r\nHost: localhost:9000${browser}`), "location: https://localhost:9000/");
  assertEquals(locationHeader("GET /primary HTTP/1.1\r\nHost: a"), undefined);
  assertEquals(locationHeader(`GET / HTTP/1.1\r\nHost: a/b${browser}`), undefined);
});

Deno.test("the audit trail survives a restart, and ignores a damaged file", async () => {
  const directory = await Deno.makeTempDir();
  try {
    const file = `${directory}/${AUDIT_FILE}`;
    await Deno.writeTextFile(file, "[{");
    const [before, after] = [new AuditTrail("control"), new AuditTrail("control")];
    await before.persistChangesTo(file);

    for (const call of ["POST /v1/pause", "POST /v1/resume"]) {
      before.record({ kind: "control", caller: "token ann", from: "a", call, request: "", outcome: "done", tookMs: 0 });
    }
    await before.saved();

    await after.persistChangesTo(file);
    assertEquals([after.changes().length, after.changes()], [2, before.changes()]);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

for (
  const [serviceManager, command] of [
    ["systemd", "sudo systemctl start pgraft  # on n2"],
    ["container", "docker compose up -d n2"],
    ["kubernetes", "kubectl describe pod n2"],
    ["manual", "pgraft serve --config FILE  # on n2"],
  ] as const
) {
  Deno.test(`the advice for an unreachable node that runs as ${serviceManager} has the matching command`, () => {
    const facts = factsWith({
      member: { state: "stopped", status_message: AGENT_UNREACHABLE_TEXT, status_code: "unreachable" },
      each: { 2: { runs: serviceManager } },
    });

    assertEquals(new Findings().of(facts).map((item) => item.command), [command]);
  });
}
