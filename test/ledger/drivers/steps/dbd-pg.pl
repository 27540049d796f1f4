# DBD::Pg with DBI's default, which prints an error and returns false. Each statement is prepared on the server, so its
# handle sends a DEALLOCATE.

use strict;
use DBI;

$| = 1;
my $db;
my %steps = (
    connect => sub { $db = DBI->connect('dbi:Pg:', '', '', { pg_switch_prepared => 1 }) },
    # After begin_work, commit would return true even if it fails.
    begin => sub { $db->{AutoCommit} = 0; 1 },
    commit => sub { end_transaction('commit') },
    rollback => sub { end_transaction('rollback') },
);

sub end_transaction {
    my ($method) = @_;
    my $succeeded = $db->$method;
    $db->{AutoCommit} = 1;
    $succeeded;
}

while (my $line = <STDIN>) {
    chomp $line;
    my $succeeded = eval {
        return $db->prepare("insert into $1 (token) values (?) returning id")->execute("$2")
            if $line =~ /^insert (\S+) (\S+)/;
        $steps{$line} ? $steps{$line}->() : $db->do($line);
    };
    print $succeeded ? "ok\n" : "false $DBI::state\n";
}
