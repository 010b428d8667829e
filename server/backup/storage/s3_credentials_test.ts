import { assert, assertEquals, assertThrows } from "@std/assert";
import { parseS3Credentials } from "./s3_credentials.ts";

const KEYS = "aws_access_key_id = id\naws_secret_access_key = s/+=\n";

Deno.test("parseS3Credentials() reads the default profile, or the only one", () => {
  for (
    const [text, sessionToken] of [
      [KEYS, null],
      [`[backup]\n${KEYS}# aws_session_token = t`, null],
      [`[a]\naws_session_token = t\n[default]\n${KEYS}`, null],
      [`${KEYS}AWS_SESSION_TOKEN="t=="\r\n`, "t=="],
    ] as const
  ) {
    assertEquals(parseS3Credentials(text), { accessKeyId: "id", secretAccessKey: "s/+=", sessionToken });
  }
});

Deno.test("parseS3Credentials() names what is missing without quoting a secret", () => {
  for (
    const [text, expected] of [
      ["s/+=", "aws_access_key_id"],
      ["aws_access_key_id = id\naws_secret_access_key =", "aws_secret_access_key"],
      [`[a]\n${KEYS}[b]\n${KEYS}`, "[default]"],
    ] as const
  ) {
    const error = assertThrows(() => parseS3Credentials(text), Error, expected);
    assert(!error.message.includes("s/+="));
  }
});
