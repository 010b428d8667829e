import { assert, assertEquals, assertThrows } from "@std/assert";
import { parseS3Credentials } from "./s3_credentials.ts";

/** A secret key is base64, so it may contain the "=" that also separates names from values. */
const SECRET = "s/+=";
const KEY_LINES = `aws_access_key_id = id\naws_secret_access_key = ${SECRET}\n`;
const CREDENTIALS = { accessKeyId: "id", secretAccessKey: SECRET, sessionToken: null };

Deno.test("parseS3Credentials() reads a file without profiles", () => {
  assertEquals(parseS3Credentials(KEY_LINES), CREDENTIALS);
});

Deno.test("parseS3Credentials() reads the only profile, whatever its name", () => {
  assertEquals(parseS3Credentials(`[backup]\n${KEY_LINES}`), CREDENTIALS);
});

Deno.test("parseS3Credentials() reads only the default of several profiles", () => {
  assertEquals(parseS3Credentials(`[a]\naws_session_token = t\n[default]\n${KEY_LINES}`), CREDENTIALS);
});

Deno.test("parseS3Credentials() ignores a comment", () => {
  assertEquals(parseS3Credentials(`${KEY_LINES}# aws_session_token = t`), CREDENTIALS);
});

Deno.test("parseS3Credentials() reads a line in the style of an environment file", () => {
  const credentials = parseS3Credentials(`${KEY_LINES}AWS_SESSION_TOKEN="t=="\r\n`);

  assertEquals(credentials, { ...CREDENTIALS, sessionToken: "t==" });
});

Deno.test("parseS3Credentials() rejects a bare secret without quoting it", () => {
  const error = assertThrows(() => parseS3Credentials(SECRET), Error, "aws_access_key_id");

  assert(!error.message.includes(SECRET));
});

Deno.test("parseS3Credentials() rejects an empty secret key", () => {
  const text = "aws_access_key_id = id\naws_secret_access_key =";

  assertThrows(() => parseS3Credentials(text), Error, "aws_secret_access_key");
});

Deno.test("parseS3Credentials() rejects several profiles without a default, and quotes no secret", () => {
  const error = assertThrows(() => parseS3Credentials(`[a]\n${KEY_LINES}[b]\n${KEY_LINES}`), Error, "[default]");

  assert(!error.message.includes(SECRET));
});
