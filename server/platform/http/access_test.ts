// Tests the API's authentication and authorization. In these tests, each token is the name of its permission.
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
  readonly expected: string;
}

const JSON_TYPE = { "content-type": "application/json" };
const bearer = (token: string): Record<string, string> => ({ authorization: `Bearer ${token}` });

const CASES: Case[] = [
  { name: "a remote health check", access: "open", from: "10.0.0.9", expected: "allowed" },
  {
    name: "a health check with an unknown token and host",
    access: "open",
    headers: { host: "evil", ...bearer("x") },
    expected: "allowed",
  },
  ...["10.0.0.9", "127.0.0.1", "::1", "::ffff:127.0.0.1"].flatMap((from): Case[] => [
    { name: `a read from ${from} without a token`, access: "read", from, expected: "unauthorized" },
    {
      name: `a change from ${from} without a token`,
      access: "operate",
      from,
      headers: JSON_TYPE,
      expected: "unauthorized",
    },
  ]),
  ...(["read", "operate", "administer"] as const).flatMap((permission, grantedLevel) =>
    (["read", "operate", "administer"] as const).map((access, requiredLevel): Case => ({
      name: `a route that needs ${access} and a token with ${permission}`,
      access,
      from: "10.0.0.9",
      headers: { host: "db.example", ...bearer(permission) },
      expected: grantedLevel >= requiredLevel ? "allowed" : "forbidden",
    }))
  ),
  { name: "a wrong token", access: "read", headers: bearer("wrong"), expected: "unauthorized" },
  { name: "a prefix of a token", access: "read", headers: bearer("administe"), expected: "unauthorized" },
  {
    name: "a token in another scheme",
    access: "read",
    headers: { authorization: "Basic administer" },
    expected: "unauthorized",
  },
  ...([
    ["a token as the password", "ann:operate", {}, "allowed"],
    ["a password with too low a permission", "ann:read", {}, "forbidden"],
    ["a token as the user", "operate:", {}, "unauthorized"],
    ["a password without a colon", "operate", {}, "unauthorized"],
    ["a password from a web page", ":operate", { origin: "null" }, "forbidden"],
    ["a password from a browser", ":operate", { "sec-fetch-site": "none" }, "forbidden"],
  ] as const).map(([name, login, extraHeaders, expected]): Case => ({
    name,
    access: "operate",
    headers: { authorization: `Basic ${btoa(login)}`, ...extraHeaders },
    expected,
  })),
  { name: "an empty token", access: "read", headers: { authorization: "Bearer " }, expected: "unauthorized" },
];

for (const { name, expected, from: host = "127.0.0.1", ...testCase } of CASES) {
  Deno.test(`access is "${expected}" for ${name}`, () => {
    assertEquals(verdictOf(RULES, testCase, { kind: "tcp", host }), expected);
  });
}

Deno.test("a client of the Unix socket has every permission, whatever its headers", () => {
  const headers = { host: "evil.example", origin: "null", ...bearer("wrong") };
  for (const access of ["open", "read", "operate", "administer"] as const) {
    const from = { kind: "socket" } as const;
    assertEquals(verdictOf(RULES, { access, headers }, from), "allowed");
  }
});

Deno.test("a rejection explains how to authenticate, and reveals nothing about the token", () => {
  const details = [{}, bearer("wrong"), bearer("administe")].map((headers) => {
    const request = new Request("http://a/", { headers });
    const from = { kind: "tcp", host: "10.0.0.9" } as const;
    try {
      authenticate(RULES, { access: "read" }, request, from);
    } catch (error) {
      if (error instanceof Problem) return error.message;
    }
    return "allowed";
  });
  const [without = "", wrong = "", nearlyRight] = details;

  assertStringIncludes(without, "ask at the socket");
  assertStringIncludes(wrong, "ask at the socket");
  assertEquals(wrong, nearlyRight);
});

/** Returns "allowed", or the code of the error. */
function verdictOf(
  rules: AccessRules,
  testCase: Omit<Case, "name" | "expected" | "from">,
  from: RequestSource,
): string {
  const { access, headers = {} } = testCase;
  const request = new Request("http://127.0.0.1:8008/", { headers });
  try {
    authorize(authenticate(rules, { access }, request, from), { access });
    return "allowed";
  } catch (error) {
    if (error instanceof Problem) return error.code;
    throw error;
  }
}
