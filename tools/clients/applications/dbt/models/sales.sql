select o.*, c.name from {{ source('shop', 'orders') }} o join {{ ref('customers') }} c on c.id = o.customer
