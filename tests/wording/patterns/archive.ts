/** Messages about the WAL archive. */
export const ARCHIVE = {
  commitsSkipped: /continues without those commits/,
  continuedIn: (archive: string | undefined): RegExp =>
    new RegExp(`has continued in archive ${archive}.*--skip-archive`),
  failing: "WAL archiving is failing",
  inUse: /A running cluster writes to archive/,
  keptBeforeDeletion: (name: string): RegExp => new RegExp(`The kept backup ${name} [^]*Archive \\S+ will be deleted`),
  stillGrowing: /^1: [^]*The WAL archive is still growing/,
};
