import { assertEquals, assertStringIncludes } from "@std/assert";
import { type AccessRules, authenticate, authorize, type RequestSource } from "./access.ts";
import type { Right, RouteAccess } from "./contract.ts";
import { Problem } from "./problem.ts";

const RULES: AccessRules = {
  identify: (token) => {
    const right = token as Right;
    return ["read", "operate", "administer"].includes(token) ? { caller: `token ${right}`, right } : null;
  },
  trustsLoopback: false,
  hosts: new Set(["localhost:8008", "127.0.0.1:8008", "[::1]:8008"]),
  wayIn: "ask at the socket",
};
const TRUSTING: AccessRules = { ...RULES, trustsLoopback: true };

interface Case {
  readonly name: string;
  readonly access: RouteAccess;
  /** @default {"127.0.0.1"} */
  readonly from?: string;
  /** @default {"GET" to read, else "POST"} */
  readonly method?: "GET" | "POST" | "DELETE";
  readonly headers?: Record<string, string>;
  readonly anyContentType?: boolean;
  /** @default {"http://127.0.0.1:8008/"} */
  readonly url?: string;
  readonly want: string;
}

const JSON_TYPE = { "content-type": "application/json" };
const bearer = (token: string): Record<string, string> => ({ authorization: `Bearer ${token}` });

/** Where nobody is trusted for coming from this machine. */
const CASES: Case[] = [
  { name: "health from afar", access: "open", from: "10.0.0.9", want: "in" },
  {
    name: "health with a strange token and host",
    access: "open",
    headers: { host: "evil", ...bearer("x") },
    want: "in",
  },
  ...["10.0.0.9", "127.0.0.1", "::1", "::ffff:127.0.0.1"].flatMap((from): Case[] => [
    { name: `a read from ${from} without a token`, access: "read", from, want: "unauthorized" },
    {
      name: `a change from ${from} without a token`,
      access: "operate",
      from,
      headers: JSON_TYPE,
      want: "unauthorized",
    },
  ]),
  ...(["read", "operate", "administer"] as const).flatMap((right, own) =>
    (["read", "operate", "administer"] as const).map((access, needed): Case => ({
      name: `what needs the right to ${access} with a token to ${right}`,
      access,
      from: "10.0.0.9",
      headers: { host: "db.example", ...bearer(right) },
      want: own >= needed ? "in" : "forbidden",
    }))
  ),
  { name: "a wrong token", access: "read", headers: bearer("wrong"), want: "unauthorized" },
  { name: "a token's beginning", access: "read", headers: bearer("administe"), want: "unauthorized" },
  {
    name: "a token by another scheme",
    access: "read",
    headers: { authorization: "Basic administer" },
    want: "unauthorized",
  },
  ...([
    ["a token as the password", "ann:operate", {}, "in"],
    ["a password with too small a right", "ann:read", {}, "forbidden"],
    ["a token as the user", "operate:", {}, "unauthorized"],
    ["a password without a colon", "operate", {}, "unauthorized"],
    ["a password from a page", ":operate", { origin: "null" }, "forbidden"],
    ["a password from a browser", ":operate", { "sec-fetch-site": "none" }, "forbidden"],
  ] as const).map(([name, login, more, want]): Case => ({
    name,
    access: "operate",
    headers: { authorization: `Basic ${btoa(login)}`, ...more },
    want,
  })),
  { name: "an empty token", access: "read", headers: { authorization: "Bearer " }, want: "unauthorized" },
];

/** Where programs on this machine are trusted. */
const TRUSTED: Case[] = [
  { name: "a read from afar", access: "read", from: "10.0.0.9", want: "unauthorized" },
  { name: "a read from loopback", access: "read", want: "in" },
  { name: "a read from ::1", access: "read", from: "::1", want: "in" },
  {
    name: "a read from a loopback address in IPv6's clothes",
    access: "read",
    from: "::ffff:127.0.0.1",
    want: "in",
  },
  { name: "what only an administrator may", access: "administer", headers: JSON_TYPE, want: "forbidden" },
  ...["Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Anything", "X-Real-IP"].map((header): Case => ({
    name: `a read with ${header}`,
    access: "read",
    headers: { [header]: "127.0.0.1" },
    want: "unauthorized",
  })),
  { name: "a wrong token from loopback", access: "read", headers: bearer("wrong"), want: "unauthorized" },
  { name: "a read with the node's host", access: "read", headers: { host: "localhost:8008" }, want: "in" },
  {
    name: "a read with a rebound host",
    access: "read",
    headers: { host: "evil.example:8008" },
    want: "forbidden",
  },
  {
    name: "a read with a rebound host over HTTP/2, which has it in the URL only",
    access: "read",
    url: "http://evil.example:8008/",
    want: "forbidden",
  },
  {
    name: "a read with another port's host",
    access: "read",
    headers: { host: "127.0.0.1:9999" },
    want: "forbidden",
  },
  {
    name: "a change with a rebound host",
    access: "operate",
    headers: { host: "evil.example:8008", ...JSON_TYPE },
    want: "forbidden",
  },
  {
    name: "a read with a foreign origin",
    access: "read",
    headers: { origin: "https://evil.example" },
    want: "forbidden",
  },
  { name: "a read of a page without an origin", access: "read", headers: { origin: "null" }, want: "forbidden" },
  {
    name: "a change with the node's own origin",
    access: "operate",
    headers: { origin: "http://127.0.0.1:8008", ...JSON_TYPE },
    want: "in",
  },
  { name: "a change as JSON", access: "operate", headers: JSON_TYPE, want: "in" },
  {
    name: "a change as JSON with a charset",
    access: "operate",
    headers: { "content-type": "Application/JSON; charset=utf-8" },
    want: "in",
  },
  { name: "a change without a content type", access: "operate", want: "unsupported_media_type" },
  {
    name: "a change as a form",
    access: "operate",
    headers: { "content-type": "application/x-www-form-urlencoded" },
    want: "unsupported_media_type",
  },
  {
    name: "a change as text that only begins like JSON's type",
    access: "operate",
    headers: { "content-type": "application/jsonish" },
    want: "unsupported_media_type",
  },
  { name: "a deletion, which a page can't send unasked", access: "operate", method: "DELETE", want: "in" },
  { name: "a gateway's change without a content type", access: "operate", anyContentType: true, want: "in" },
  {
    name: "a gateway's change out of a browser",
    access: "operate",
    anyContentType: true,
    headers: { "sec-fetch-site": "cross-site" },
    want: "unsupported_media_type",
  },
];

for (const [rules, cases] of [[RULES, CASES], [TRUSTING, TRUSTED]] as const) {
  const where = rules.trustsLoopback ? " where loopback is trusted" : "";
  for (const { name, want, ...one } of cases) {
    Deno.test(`the API answers ${name}${where} with "${want}"`, () => {
      const host = one.from ?? "127.0.0.1";
      assertEquals(verdictOf(rules, one, { kind: "tcp", host }), want);
    });
  }
}

Deno.test("a client of the socket may do everything, whatever the headers say", () => {
  const headers = { host: "evil.example", origin: "null", ...bearer("wrong") };
  for (const access of ["open", "read", "operate", "administer"] as const) {
    const from = { kind: "socket" } as const;
    assertEquals(verdictOf(RULES, { access, headers }, from), "in");
  }
});

Deno.test("a refused client is told how to authenticate, and nothing about a token", () => {
  const details = [{}, bearer("wrong"), bearer("administe")].map((headers) => {
    const request = new Request("http://a/", { headers });
    const from = { kind: "tcp", host: "10.0.0.9" } as const;
    try {
      authenticate(RULES, { method: "GET", access: "read" }, request, from);
    } catch (error) {
      if (error instanceof Problem) return error.message;
    }
    return "in";
  });
  const [without = "", wrong = "", almost] = details;
  assertStringIncludes(without, "ask at the socket");
  assertStringIncludes(wrong, "ask at the socket");
  assertEquals(wrong, almost);
});

function verdictOf(rules: AccessRules, one: Omit<Case, "name" | "want" | "from">, from: RequestSource): string {
  const { access, headers = {}, anyContentType = false } = one;
  const isRead = access === "read" || access === "open";
  const method = one.method ?? (isRead ? "GET" : "POST");
  const url = one.url ?? "http://127.0.0.1:8008/";
  const request = new Request(url, { method, headers });
  try {
    authorize(authenticate(rules, { method, access, anyContentType }, request, from), { access });
    return "in";
  } catch (error) {
    if (error instanceof Problem) return error.code;
    throw error;
  }
}
