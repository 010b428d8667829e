import { assertEquals } from "@std/assert";
import { BACKUP_SETTINGS } from "./backup.ts";

Deno.test("the [backup] settings normalize valid values and reject invalid ones", () => {
  const cases: [setting: keyof typeof BACKUP_SETTINGS, text: string, expected: unknown][] = [
    ["repository", "", null],
    ["repository", "/", "/"],
    ["repository", "/mnt/b/", "/mnt/b"],
    ["repository", "/mnt/b//", "/mnt/b"],
    ["repository", "s3://b", "s3://b"],
    ["repository", "s3://b.c/d/e-f/", "s3://b.c/d/e-f"],
    ["repository", "exec:/bin/put", "refused"],
    ["repository", "backups", "refused"],
    ["repository", "s3://", "refused"],
    ["repository", "s3://b/../c", "refused"],
    ["repository", "s3://key:secret@b", "refused"],
    ["repository", "rclone:azure:backups/shop/", "rclone:azure:backups/shop"],
    ["repository", "rclone:vault:/srv/shop", "rclone:vault:/srv/shop"],
    ["repository", "rclone:vault:", "refused"],
    ["repository", "rclone:vault:a/../b", "refused"],
    ["repository", "rclone::sftp:shop", "refused"],
    ["repository", "rclone:vault,ssh=reboot:shop", "refused"],
    ["s3Encryption", "aes256", "AES256"],
    ["s3KmsKey", "arn:aws:kms:eu-west-1:1:key/a-b", "arn:aws:kms:eu-west-1:1:key/a-b"],
    ["s3StorageClass", "glacier_ir", "GLACIER_IR"],
    ["s3StorageClass", "GLACIER", "refused"],
    ["s3StorageClass", "DEEP_ARCHIVE", "refused"],
    ["s3Endpoint", "http://[::1]:9000/", "http://[::1]:9000"],
    ["s3Endpoint", "https://s3.example/bucket", "refused"],
    ["s3Endpoint", "https://key:secret@s3.example", "refused"],
    ["s3Endpoint", "https://s3.example:99999", "refused"],
    ["startTimeMs", "00:00", 0],
    ["startTimeMs", "23:59", 86_340_000],
    ["startTimeMs", "24:00", "refused"],
    ["intervalMs", "0", 0],
    ["keepForMs", "2", 172_800_000],
    ["keepFull", "0", "refused"],
    ["maxBacklogBytes", "63MB", "refused"],
  ];
  for (const [name, text, expected] of cases) {
    const parsed = BACKUP_SETTINGS[name].type.parse(text);
    assertEquals(parsed.ok ? parsed.value : "refused", expected, text);
  }
});
