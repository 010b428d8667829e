import { assertEquals, assertStringIncludes } from "@std/assert";
import { type AccessRules, authenticate, authorize, type RequestSource } from "./access.ts";
import type { Permission, RouteAccess } from "./contract.ts";
import { Problem } from "./problem.ts";

const RULES: AccessRules = {
  identify: (token) => {
    const permission = token as Permission;
    return ["read", "operate", "administer"].includes(token) ? { caller: `token ${permission}`, permission } : null;
  },
  authenticationHint: "ask at the socket",
};

interface Case {
  readonly name: string;
  readonly access: RouteAccess;
  /** @default {"127.0.0.1"} */
  readonly from?: string;
  readonly headers?: Record<string, string>;
  readonly want: string;
}

const JSON_TYPE = { "content-type": "application/json" };
const bearer = (token: string): Record<string, string> => ({ authorization: `Bearer ${token}` });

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
  ...(["read", "operate", "administer"] as const).flatMap((permission, own) =>
    (["read", "operate", "administer"] as const).map((access, needed): Case => ({
      name: `what needs the right to ${access} with a token to ${permission}`,
      access,
      from: "10.0.0.9",
      headers: { host: "db.example", ...bearer(permission) },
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

for (const { name, want, from: host = "127.0.0.1", ...one } of CASES) {
  Deno.test(`the API answers ${name} with "${want}"`, () => {
    assertEquals(verdictOf(RULES, one, { kind: "tcp", host }), want);
  });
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
      authenticate(RULES, { access: "read" }, request, from);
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
  const { access, headers = {} } = one;
  const request = new Request("http://127.0.0.1:8008/", { headers });
  try {
    authorize(authenticate(rules, { access }, request, from), { access });
    return "in";
  } catch (error) {
    if (error instanceof Problem) return error.code;
    throw error;
  }
}
