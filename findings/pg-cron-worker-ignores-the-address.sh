#!/usr/bin/env bash
# pg_cron 1.4.2 on PostgreSQL 15.
# Expected: cron.use_background_workers changes only how a job is started. A job that names another server runs there, or fails.
# Seen: with the setting on, that job runs on the scheduler's own server and is recorded as a success, and a job with BEGIN and COMMIT fails.
# Why it matters: the setting is the usual way to avoid a password for jobs, and it silently moves a remote DELETE into the local database.
. "$(dirname "$0")/lib/postgres.bash"
debian postgresql-15-cron 1.4.2-2+b1

programs=/usr/lib/postgresql/15/bin
as_account rm -rf new
as_account "$programs/initdb" -D new -U postgres -A trust --no-sync >"$work/log"
server 5433
server 5432 'shared_preload_libraries = pg_cron'
for port in 5432 5433; do sql $port 'create table runs (job text)'; done
sql 5432 "create extension pg_cron; insert into cron.job (jobname, schedule, command, nodename, nodeport) values
  ('remote', '@reboot', 'insert into runs values (''remote'')', '$work/data', 5433),
  ('block', '@reboot', 'begin; insert into runs values (''block''); commit', '$work/data', 5432)"

# run_jobs on|off
run_jobs() {
  sql 5432 'truncate runs, cron.job_run_details'
  sql 5433 'truncate runs'
  stop 5432
  server 5432 "cron.use_background_workers = $1"
  within 90 holds 5432 "count(*) = 2 from cron.job_run_details where status in ('succeeded', 'failed')"
}
rows() { sql "$1" "select coalesce(string_agg(job, ',' order by job), 'none') from runs"; }
statuses() { sql 5432 "select string_agg(jobname || ' ' || status, ', ' order by jobname) from cron.job join cron.job_run_details using (jobid)"; }

run_jobs off
seen 'By default, rows on the scheduler and on the other server' "$(rows 5432) $(rows 5433)" 'block remote'
run_jobs on
seen 'With background workers' "$(rows 5432) $(rows 5433)" 'remote none'
seen 'The recorded results' "$(statuses)" 'block failed, remote succeeded'
