// Tests the API's authentication and authorization. A route is "open" to everybody, or needs one of the ascending
// permissions read, operate and administer. In these tests, each token is the name of its permission.
import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { type AccessRules, authenticate, authorize, type RequestSource } from "./access.ts";
import type { Permission, RouteAccess } from "./contract.ts";
import { Problem } from "./problem.ts";

const PERMISSIONS: Permission[] = ["read", "operate", "administer"];
const RULES: AccessRules = {
  identify: (token) => {
    const permission = PERMISSIONS.find((name) => name === token);
    return permission ? { caller: `token ${permission}`, permission } : null;
  },
  authenticationHint: "ask at the socket",
};

const LOOPBACK: RequestSource = { kind: "tcp", host: "127.0.0.1" };
const REMOTE: RequestSource = { kind: "tcp", host: "10.0.0.9" };

type Headers = Record<string, string>;

const bearer = (token: string): Headers => ({ authorization: `Bearer ${token}` });
const basic = (userAndPassword: string): Headers => ({ authorization: `Basic ${btoa(userAndPassword)}` });

/** Judges a request to a route that needs `access`. Returns "allowed", or the code of the error. */
function verdictOf(access: RouteAccess, headers: Headers, from: RequestSource = LOOPBACK): string {
  const request = new Request("http://127.0.0.1:8008/", { headers });
  try {
    authorize(authenticate(RULES, { access }, request, from), { access });
    return "allowed";
  } catch (error) {
    if (error instanceof Problem) return error.code;
    throw error;
  }
}

/** The message with which a remote read is rejected. */
function rejectionOf(headers: Headers): string {
  const request = new Request("http://a/", { headers });
  return assertThrows(() => authenticate(RULES, { access: "read" }, request, REMOTE), Problem).message;
}

Deno.test("an open route needs no token", () => {
  assertEquals(verdictOf("open", {}, REMOTE), "allowed");
});

Deno.test("an open route ignores an unknown token and host", () => {
  assertEquals(verdictOf("open", { host: "evil", ...bearer("x") }), "allowed");
});

Deno.test("other routes need a token, even from loopback", () => {
  for (const host of ["10.0.0.9", "127.0.0.1", "::1", "::ffff:127.0.0.1"]) {
    const from = { kind: "tcp", host } as const;

    assertEquals(verdictOf("read", {}, from), "unauthorized", host);
    assertEquals(verdictOf("operate", { "content-type": "application/json" }, from), "unauthorized", host);
  }
});

Deno.test("a read token may only read", () => {
  const headers = { host: "db.example", ...bearer("read") };

  assertEquals(verdictOf("read", headers, REMOTE), "allowed");
  assertEquals(verdictOf("operate", headers, REMOTE), "forbidden");
  assertEquals(verdictOf("administer", headers, REMOTE), "forbidden");
});

Deno.test("an operate token may do all but administer", () => {
  const headers = { host: "db.example", ...bearer("operate") };

  assertEquals(verdictOf("read", headers, REMOTE), "allowed");
  assertEquals(verdictOf("operate", headers, REMOTE), "allowed");
  assertEquals(verdictOf("administer", headers, REMOTE), "forbidden");
});

Deno.test("an administer token may do everything", () => {
  const headers = { host: "db.example", ...bearer("administer") };

  for (const access of PERMISSIONS) assertEquals(verdictOf(access, headers, REMOTE), "allowed", access);
});

Deno.test("a wrong, truncated or empty token is unauthorized", () => {
  assertEquals(verdictOf("read", bearer("wrong")), "unauthorized");
  assertEquals(verdictOf("read", bearer("administe")), "unauthorized");
  assertEquals(verdictOf("read", bearer("")), "unauthorized");
});

Deno.test("a token as the password of Basic authentication has its usual permission", () => {
  assertEquals(verdictOf("operate", basic("ann:operate")), "allowed");
  assertEquals(verdictOf("operate", basic("ann:read")), "forbidden");
});

Deno.test("a token anywhere else in Basic authentication is unauthorized", () => {
  assertEquals(verdictOf("operate", basic("operate:")), "unauthorized");
  assertEquals(verdictOf("operate", basic("operate")), "unauthorized");
  assertEquals(verdictOf("read", { authorization: "Basic administer" }), "unauthorized");
});

Deno.test("a browser cannot operate with Basic authentication, which it would repeat for any page", () => {
  // Origin and Sec-Fetch-Site are the headers that give a browser away.
  assertEquals(verdictOf("operate", { ...basic(":operate"), origin: "null" }), "forbidden");
  assertEquals(verdictOf("operate", { ...basic(":operate"), "sec-fetch-site": "none" }), "forbidden");
});

Deno.test("a client of the Unix socket has every permission, whatever its headers", () => {
  const headers = { host: "evil.example", origin: "null", ...bearer("wrong") };

  for (const access of ["open", ...PERMISSIONS] as const) {
    assertEquals(verdictOf(access, headers, { kind: "socket" }), "allowed", access);
  }
});

Deno.test("a rejection explains how to authenticate", () => {
  assertStringIncludes(rejectionOf({}), RULES.authenticationHint);
  assertStringIncludes(rejectionOf(bearer("wrong")), RULES.authenticationHint);
});

Deno.test("a rejection does not reveal that a token was nearly right", () => {
  assertEquals(rejectionOf(bearer("administe")), rejectionOf(bearer("wrong")));
});
