# DBD::Pg prepares a statement at its second execution, and sends a DEALLOCATE when the handle goes out of scope.

use strict;
use DBI;

my $db = DBI->connect('dbi:Pg:', '', '', { AutoCommit => 0, RaiseError => 1, PrintError => 0, PrintWarn => 0 });
my $state;
$db->{HandleError} = sub { $state //= $DBI::state; 0 };
print eval {
    {
        my @statements = map { $db->prepare("insert into $_ (token) values (?) returning id") } qw(debits credits);
        for my $statement (@statements) { $statement->execute($_) for 'other', $ARGV[0]; }
    }
    $db->commit ? 'committed' : 'false';
} // "die $state";
