<?php
// Connects with the settings of a new Laravel project, and defines the models.

require 'Illuminate/Database/autoload.php';

use Illuminate\Database\Capsule\Manager;
use Illuminate\Database\Eloquent\Model;

$database = new Manager();
$database->addConnection([
    'driver' => 'pgsql',
    'url' => getenv('DATABASE_URL'),
    'charset' => 'utf8',
    'prefix' => '',
    'schema' => 'public',
    'sslmode' => 'prefer',
]);
$database->setAsGlobal();
$database->bootEloquent();

class Article extends Model
{
    public $timestamps = false;
    protected $guarded = [];

    public function revisions()
    {
        return $this->hasMany(Revision::class);
    }
}

class Revision extends Model
{
    public $timestamps = false;
    protected $guarded = [];
}
