/** Messages about base backups, their keys and their verification. */
export const BACKUP = {
  fullListed: /Recovery window:[^]* full /,
  invalidKey: /must be a backup key/,
  listedAsKept: /end-of-year +kept/,
  none: /Backups are disabled/,
  pagesVerified: /page checksums were verified/,
  partDamagedOrForged: /00000001 is corrupted or forged/,
  restorable: /Restorable/,
  retentionFromCluster: /^keep_for +30d +cluster configuration$/m,
  testInconclusive: /^The last test restore did not finish and is inconclusive/,
};
