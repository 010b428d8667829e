/** Notes and errors from choosing the archive and the backup to restore. */
export const RESTORE_PLAN = {
  restoredOnHost: (id: string, host: string, source: string): RegExp =>
    new RegExp(`archive ${id}\\b.* on host ${host}, by a new cluster that was restored .* archive ${source}`),
};
