import { assertEquals } from "@std/assert";
import { isSecretName, redactText } from "./redact.ts";

Deno.test("isSecretName() recognizes the names of secrets in any spelling", () => {
  for (
    const name of [
      "secret",
      "token",
      "password",
      "PASSWORD",
      "api_token",
      "apiToken",
      "read-token",
      "userPassword",
      "cluster.secret",
      "Authorization",
      "set-cookie",
      "private_key",
      "API-Key",
      "passphrase",
      "pwd",
    ]
  ) {
    assertEquals(isSecretName(name), true, name);
  }
});

Deno.test("isSecretName() does not match harmless names", () => {
  for (const name of ["term", "peer", "node", "key", "path", "bypass", "author"]) {
    assertEquals(isSecretName(name), false, name);
  }
});

Deno.test("redactText() redacts secrets in a URL", () => {
  assertEquals(redactText("postgres://joe:hunter2@db:5432/x"), "postgres://joe:[redacted]@db:5432/x");
  assertEquals(redactText("?api_token=hunter2&x=1"), "?api_token=[redacted]&x=1");
});

Deno.test("redactText() redacts the password in a connection string", () => {
  assertEquals(redactText("host=a password=hunter2 user=joe"), "host=a password=[redacted] user=joe");
  assertEquals(redactText("password = 'a \\' b' user=joe"), "password = [redacted] user=joe");
});

Deno.test("redactText() redacts a secret in JSON", () => {
  assertEquals(redactText('{"token":"hunter2","a":1}'), '{"token":[redacted],"a":1}');
});

Deno.test("redactText() redacts to the end if it finds no closing quote", () => {
  assertEquals(redactText("password='hunt"), "password=[redacted]");
  assertEquals(redactText('{\\"token\\":\\"hunter2\\"}'), '{\\"token\\":\\[redacted]');
});

Deno.test("redactText() redacts the credentials in an Authorization header", () => {
  assertEquals(redactText("Authorization: Bearer abcdefghijklmnop.q"), "Authorization: Bearer [redacted]");
});

Deno.test("redactText() keeps text that only resembles a secret", () => {
  for (const text of ["Basic authentication failed", "The secret is too short", "http://[::1]:8008/a@b"]) {
    assertEquals(redactText(text), text);
  }
});
