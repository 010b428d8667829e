/**
 * A real S3 server, MinIO, behind a proxy that makes faults.
 *
 * @module
 */
export type { S3Fault } from "./proxy.ts";
export { isS3ServerInstalled, type S3Server, startS3Server } from "./server.ts";
