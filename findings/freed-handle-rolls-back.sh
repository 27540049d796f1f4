#!/usr/bin/env bash
# DBD::Pg 3.16.0 of Debian 12, PostgreSQL 18.6.
# Expected: a failed transaction refuses every statement until the application ends it.
# Seen: when a prepared statement's handle goes out of scope, the driver rolls the transaction back in order to send
# DEALLOCATE. The later statements run in a new transaction, and commit() stores only those.
# Why it matters: a pooler cannot rely on the status "failed" to stop a client that has missed an error.
. "$(dirname "$0")/lib/postgres.bash"
debian libdbd-pg-perl 3.16.0-2

server 5432
sql 5432 'create table steps (name text)'
cat >"$work/client.pl" <<'END'
use DBI;
my $db = DBI->connect("dbi:Pg:host=$ARGV[0]", 'postgres', '', { AutoCommit => 0, PrintError => 0 });
my $insert = $db->prepare('insert into steps values (?)');
$insert->execute($_) for qw(first second);
$db->do('select 1 / 0');
undef $insert if $ARGV[1] eq 'free';
print $db->do("insert into steps values ('last')") ? 'succeeds' : $db->state;
$db->commit;
END
seen 'An INSERT after the error' "$(perl "$work/client.pl" "$work/data" keep)" 25P02
seen 'The same after the handle was freed' "$(perl "$work/client.pl" "$work/data" free)" succeeds
seen 'Stored rows' "$(sql 5432 'table steps')" last
