#!/usr/bin/env bash
# DBD::Pg 3.16.0 of Debian 12, PostgreSQL 18.6.
# Expected: after an error, a transaction stays failed until the application ends it, so it stores all or nothing.
# Seen: when a handle that was executed twice goes out of scope, the driver rolls the failed transaction back in order
# to deallocate it. The next statement begins a new transaction, and commit() stores only that part.
# Why it matters: an application that ignores one error on an open connection commits half of its work.
. "$(dirname "$0")/lib/postgres.bash"
debian libdbd-pg-perl 3.16.0-2

server 5432
sql 5432 'create table orders (id int check (id > 0))'
cat >"$work/client.pl" <<'END'
use DBI;
my ($host, $keeps_handle) = @ARGV;
my $db = DBI->connect("dbi:Pg:host=$host;port=5432;dbname=postgres", 'postgres', '', { AutoCommit => 0, PrintError => 0 });
my $insert = $db->prepare('insert into orders values (?)');
$insert->execute($_) for 1, 2, -1;
undef $insert unless $keeps_handle;
$db->do('insert into orders values (3)');
$db->commit;
END
stored() { sql 5432 "select coalesce(string_agg(id::text, ','), 'none') from orders"; }
/usr/bin/perl "$work/client.pl" "$work/data" 1
seen 'Stored rows if the handle is kept' "$(stored)" none
/usr/bin/perl "$work/client.pl" "$work/data" 0
seen 'Stored rows if the handle is freed' "$(stored)" 3
