import { join } from "node:path";
import { chownToNodeUser } from "../nodes/mod.ts";
import type { S3Server } from "./server.ts";

/** Writes a credentials file that belongs to the nodes' user, and returns its path. */
export async function writeS3Credentials(s3: S3Server, directory: string): Promise<string> {
  const path = join(directory, "credentials");
  const keys = `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${s3.secretAccessKey}\n`;
  await Deno.writeTextFile(path, keys, { mode: 0o600 });
  await chownToNodeUser(path);
  return path;
}

/** Node flags for a bucket. The other backup settings keep their defaults, but no nightly job falls into a run. */
export async function bucketFlags(s3: S3Server, bucket = s3.bucket): Promise<Record<string, string>> {
  const credentials = await writeS3Credentials(s3, s3.directory);
  await Deno.chmod(s3.directory, 0o711);
  return {
    "backup-repository": `s3://${bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
    "backup-s3-credentials-file": credentials,
    "backup-start-time": new Date(Date.now() - 3_600_000).toISOString().slice(11, 16),
  };
}
