/**
 * The settings of `[backup]`: the repository, the schedule, retention and S3 access. Most are shared, that is, stored
 * in the replicated configuration, so that whichever node is the primary writes to the same repository.
 *
 * @module
 */
import { parsedValue } from "../../../../base/mod.ts";
import {
  BOOLEAN_TYPE,
  byteSizeType,
  defineSetting,
  durationType,
  enumSettingType,
  integerType,
  NAME_TYPE,
  optionalType,
  PATH_TYPE,
  type SettingType,
} from "./value_types.ts";

const MB = 1024 ** 2;
const TB = 1024 ** 4;
const DAY_MS = 86_400_000;
const PERIOD_TYPE = durationType({ min: 0, max: 3650 * DAY_MS }, "d");

/** Only a remote's name: rclone's other forms carry options, which may be secrets or programs to run. */
const RCLONE_TARGET = /^rclone:\w[\w.-]*:\/?\w[\w.-]*(?:\/\w[\w.-]*)*$/;
const S3_TARGET = /^s3:\/\/\w[\w.-]*(?:\/\w[\w.-]*)*$/;

/** The location of a backup repository, normalized to have no trailing slash. */
export const REPOSITORY_TYPE: SettingType<string> = {
  placeholder: "TARGET",
  allowed: "an absolute path, s3://BUCKET/PREFIX or rclone:REMOTE:PATH",
  parse: (input) => {
    // The lookbehind preserves the root directory, `/`.
    const text = input.replace(/(?<=.)\/+$/, "");
    const isValid = S3_TARGET.test(text) || RCLONE_TARGET.test(text) ||
      PATH_TYPE.parse(text).ok;
    return parsedValue(isValid ? text : null);
  },
  format: String,
};

const ENDPOINT_TYPE: SettingType<string> = {
  placeholder: "URL",
  allowed: "https://HOST or http://HOST, with an optional port",
  parse: (text) => parsedValue(/^https?:\/\/[^/@?#]+\/?$/.test(text) ? URL.parse(text)?.origin : null),
  format: String,
};

/** GLACIER and DEEP_ARCHIVE are left out, because their objects cannot be read immediately. */
const STORAGE_CLASS_TYPE = enumSettingType([
  "STANDARD",
  "STANDARD_IA",
  "ONEZONE_IA",
  "INTELLIGENT_TIERING",
  "GLACIER_IR",
  "REDUCED_REDUNDANCY",
]);

const KMS_KEY_TYPE: SettingType<string> = {
  placeholder: "KEY",
  allowed: "the ID, alias or ARN of a KMS key",
  parse: (text) => parsedValue(/^[\w:/-]{1,2048}$/.test(text) ? text : null),
  format: String,
};

/** A time of day in UTC, as milliseconds since midnight. */
const TIME_OF_DAY_TYPE: SettingType<number> = {
  placeholder: "HH:MM",
  allowed: "a time of day such as 02:00",
  parse: (text) => parsedValue(/^([01]\d|2[0-3]):[0-5]\d$/.test(text) ? Date.parse(`1970-01-01T${text}Z`) : null),
  format: (ms) => new Date(ms).toISOString().slice(11, 16),
};

/** The backup schedule and the retention policy. Each node reports these to the cluster. */
export const POLICY_SETTINGS = {
  uploadIntervalMs: defineSetting({
    key: "upload_interval",
    isShared: true,
    type: durationType({ min: 1000, max: 600_000 }, "s"),
    default: "10s",
    help: "How often the WAL of an incomplete segment is uploaded; the RPO if all nodes are lost",
  }),
  intervalMs: defineSetting({
    key: "interval",
    isShared: true,
    type: PERIOD_TYPE,
    default: "1d",
    help: "How often a base backup is made; 0 is only on request",
  }),
  startTimeMs: defineSetting({
    key: "start_time",
    isShared: true,
    type: TIME_OF_DAY_TYPE,
    default: "02:00",
    help: "When scheduled backups and tests start, in UTC",
  }),
  fullIntervalMs: defineSetting({
    key: "full_interval",
    isShared: true,
    type: PERIOD_TYPE,
    default: "7d",
    help: "How often a scheduled backup is full instead of incremental; 0 is never",
  }),
  testIntervalMs: defineSetting({
    key: "test_interval",
    isShared: true,
    type: PERIOD_TYPE,
    default: "7d",
    help: "How often a test restore is made; 0 is only on request",
  }),
  auditIntervalMs: defineSetting({
    key: "audit_interval",
    isShared: true,
    type: PERIOD_TYPE,
    default: "1h",
    help: "How often the repository is listed and compared with the catalog; 0 is only before backups and tests",
  }),
  keepForMs: defineSetting({
    key: "keep_for",
    isShared: true,
    type: PERIOD_TYPE,
    default: "14d",
    help: "How far back every second stays restorable",
  }),
  keepFull: defineSetting({
    key: "keep_full",
    isShared: true,
    type: integerType({ min: 1, max: 1000 }),
    default: "2",
    help: "How many full backups stay, whatever their age",
  }),
  keepMonthly: defineSetting({
    key: "keep_monthly",
    isShared: true,
    type: integerType({ min: 0, max: 1000 }),
    default: "0",
    help: "For how many months the first full backup of each month stays",
  }),
};

/** `[backup]`: the archive of WAL and base backups. */
export const BACKUP_SETTINGS = {
  repository: defineSetting({
    key: "repository",
    isShared: true,
    type: optionalType(REPOSITORY_TYPE, "no backups"),
    default: "",
    help: "Where backups go",
    aliases: ["backup.target"],
  }),
  encrypt: defineSetting({
    key: "encrypt",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether backups are encrypted; without a copy of the key they then can't be restored",
  }),
  keyFile: defineSetting({
    key: "key_file",
    type: optionalType(PATH_TYPE, "the key that pgraft makes"),
    default: "",
    isSecretPath: true,
    help: "A file with backup keys: for a restore, or to encrypt with a key of your own",
  }),
  compress: defineSetting({
    key: "compress",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "true",
    help: "Whether backups and WAL are compressed with zstd",
  }),
  ...POLICY_SETTINGS,
  maxRate: defineSetting({
    key: "max_rate",
    isShared: true,
    type: byteSizeType({ min: 0, max: TB }),
    default: "0",
    help: "How much a base backup may read per second; 0 is no limit",
  }),
  workers: defineSetting({
    key: "workers",
    type: integerType({ min: 1, max: 64 }),
    default: "2",
    help: "How many cores a backup or a restore may use",
  }),
  maxBacklogBytes: defineSetting({
    key: "max_backlog",
    isShared: true,
    type: optionalType(byteSizeType({ min: 64 * MB, max: TB }), "half of the available space"),
    default: "",
    help: "How much unarchived WAL a member keeps before the oldest is given up",
  }),
  scratchDir: defineSetting({
    key: "scratch_dir",
    type: optionalType(PATH_TYPE, "beside PostgreSQL's data directory"),
    default: "",
    help: "Where this node keeps the copy of a test restore or a rescue",
  }),
  s3Endpoint: defineSetting({
    key: "s3_endpoint",
    isShared: true,
    type: optionalType(ENDPOINT_TYPE, "AWS"),
    default: "",
    help: "The address of the S3 service",
  }),
  s3Region: defineSetting({
    key: "s3_region",
    isShared: true,
    type: NAME_TYPE,
    default: "us-east-1",
    help: "The bucket's region",
  }),
  s3CredentialsFile: defineSetting({
    key: "s3_credentials_file",
    type: optionalType(PATH_TYPE, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else a role"),
    default: "",
    isSecretPath: true,
    help: "A file with the lines aws_access_key_id and aws_secret_access_key",
  }),
  s3Encryption: defineSetting({
    key: "s3_encryption",
    isShared: true,
    type: optionalType(enumSettingType(["AES256", "aws:kms"]), "the bucket's default"),
    default: "",
    help: "How the S3 service encrypts what it stores",
  }),
  s3KmsKey: defineSetting({
    key: "s3_kms_key",
    isShared: true,
    type: optionalType(KMS_KEY_TYPE, "the key that AWS manages"),
    default: "",
    help: "The key for s3_encryption = aws:kms",
  }),
  s3StorageClass: defineSetting({
    key: "s3_storage_class",
    isShared: true,
    type: optionalType({
      ...STORAGE_CLASS_TYPE,
      placeholder: "CLASS",
      allowed: `a class that can be read at once (${STORAGE_CLASS_TYPE.allowed})`,
    }, "the usual one"),
    default: "",
    help: "The storage class of objects of 128 kB or more",
  }),
  s3CaFile: defineSetting({
    key: "s3_ca_file",
    type: optionalType(PATH_TYPE, "the usual ones"),
    default: "",
    help: "Further certificate authorities of the S3 service, PEM",
  }),
};
