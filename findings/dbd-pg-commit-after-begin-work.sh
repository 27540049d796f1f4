#!/usr/bin/env bash
# DBD::Pg 3.16.0 of Debian 12, PostgreSQL 18.6.
# Expected: commit() returns false if the server refuses the COMMIT.
# Seen: it does with AutoCommit off, but it returns true in a transaction that begin_work() has started.
# Why it matters: `$db->commit or die` misses a failed COMMIT, which is also how a lost transaction is reported.
. "$(dirname "$0")/lib/postgres.bash"
debian libdbd-pg-perl 3.16.0-2

server 5432
sql 5432 'create table orders (id int unique deferrable initially deferred)'
cat >"$work/client.pl" <<'END'
use DBI;
my ($host, $autocommit) = @ARGV;
my %options = (AutoCommit => $autocommit, PrintError => 0);
my $db = DBI->connect("dbi:Pg:host=$host;port=5432;dbname=postgres", 'postgres', '', \%options);
$db->begin_work if $autocommit;
$db->do('insert into orders values (1), (1)');
print $db->commit ? 'true' : 'false';
END
seen 'commit() with AutoCommit off' "$(/usr/bin/perl "$work/client.pl" "$work/data" 0)" false
seen 'commit() after begin_work()' "$(/usr/bin/perl "$work/client.pl" "$work/data" 1)" true
seen 'Stored rows' "$(sql 5432 'select count(*) from orders')" 0
