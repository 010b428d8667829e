// Tests which values the settings of the [backup] section accept, and how they normalize them.

import { assertEquals } from "@std/assert";
import { BACKUP_SETTINGS } from "./backup.ts";

const MINUTE_MS = 60_000;
const DAY_MS = 24 * 60 * MINUTE_MS;

type Setting = keyof typeof BACKUP_SETTINGS;

function assertParses(setting: Setting, text: string, value: unknown): void {
  assertEquals<unknown>(BACKUP_SETTINGS[setting].type.parse(text), { ok: true, value });
}

function assertRejected(setting: Setting, text: string): void {
  assertEquals(BACKUP_SETTINGS[setting].type.parse(text).ok, false, `${text} must be rejected`);
}

Deno.test("an empty repository means none", () => {
  assertParses("repository", "", null);
});

Deno.test("a repository may be an absolute path, which loses its trailing slashes", () => {
  assertParses("repository", "/", "/");
  assertParses("repository", "/mnt/b/", "/mnt/b");
  assertParses("repository", "/mnt/b//", "/mnt/b");
});

Deno.test("a repository may be an S3 bucket with an optional prefix", () => {
  assertParses("repository", "s3://b", "s3://b");
  assertParses("repository", "s3://b.c/d/e-f/", "s3://b.c/d/e-f");
});

Deno.test("a repository may be a path on an rclone remote", () => {
  assertParses("repository", "rclone:azure:backups/shop/", "rclone:azure:backups/shop");
  assertParses("repository", "rclone:vault:/srv/shop", "rclone:vault:/srv/shop");
});

Deno.test("a repository must name a complete location", () => {
  assertRejected("repository", "backups");
  assertRejected("repository", "s3://");
  assertRejected("repository", "rclone:vault:");
});

Deno.test("a repository must not refer to a parent directory", () => {
  assertRejected("repository", "s3://b/../c");
  assertRejected("repository", "rclone:vault:a/../b");
});

Deno.test("a repository must not contain credentials", () => {
  assertRejected("repository", "s3://key:secret@b");
});

Deno.test("a repository must not be a command", () => {
  assertRejected("repository", "exec:/bin/put");
});

Deno.test("a repository must not configure its rclone remote, which could run a command", () => {
  assertRejected("repository", "rclone::sftp:shop");
  assertRejected("repository", "rclone:vault,ssh=reboot:shop");
});

Deno.test("S3's keywords are converted to upper case", () => {
  assertParses("s3Encryption", "aes256", "AES256");
  assertParses("s3StorageClass", "glacier_ir", "GLACIER_IR");
});

Deno.test("a storage class must allow immediate retrieval", () => {
  assertRejected("s3StorageClass", "GLACIER");
  assertRejected("s3StorageClass", "DEEP_ARCHIVE");
});

Deno.test("a KMS key may be an ARN", () => {
  assertParses("s3KmsKey", "arn:aws:kms:eu-west-1:1:key/a-b", "arn:aws:kms:eu-west-1:1:key/a-b");
});

Deno.test("an S3 endpoint loses its trailing slash", () => {
  assertParses("s3Endpoint", "http://[::1]:9000/", "http://[::1]:9000");
});

Deno.test("an S3 endpoint must be only a scheme, a host and a valid port", () => {
  assertRejected("s3Endpoint", "https://s3.example/bucket");
  assertRejected("s3Endpoint", "https://key:secret@s3.example");
  assertRejected("s3Endpoint", "https://s3.example:99999");
});

Deno.test("the start time is a time of day", () => {
  assertParses("startTimeMs", "00:00", 0);
  assertParses("startTimeMs", "23:59", DAY_MS - MINUTE_MS);
  assertRejected("startTimeMs", "24:00");
});

Deno.test("the interval may be 0, which disables scheduled backups", () => {
  assertParses("intervalMs", "0", 0);
});

Deno.test("a recovery window without a unit is in days", () => {
  assertParses("keepForMs", "2", 2 * DAY_MS);
});

Deno.test("at least one full backup must be kept", () => {
  assertRejected("keepFull", "0");
});

Deno.test("the limit on unarchived WAL must be at least 64MB", () => {
  assertRejected("maxBacklogBytes", "63MB");
});
